apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "highwater.labels" . | nindent 4 }}
  annotations: {{- toYaml .Values.service.annotations | nindent 4 }}
spec:
  type: {{ .Values.service.type }}
  selector: {{- include "highwater.labels" . | nindent 4 }}
  ports:
    - {name: https, port: {{ .Values.service.port }}, targetPort: https}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels: {{- include "highwater.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # A pod becomes ready only after its peers have reached it.
  publishNotReadyAddresses: true
  selector: {{- include "highwater.labels" . | nindent 4 }}
  ports:
    - {name: peer, port: 4439}
    - {name: admin, port: 14437}
