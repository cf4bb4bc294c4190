{{- if .Values.metrics.podMonitor }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{- toYaml (merge (include "highwater.labels" . | fromYaml) .Values.metrics.labels) | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "highwater.labels" . | nindent 6 }}
  podMetricsEndpoints:
    - port: admin
      scheme: https
      interval: 15s
      authorization:
        credentials: {name: {{ .Values.metrics.keySecret | quote }}, key: key}
      {{- $default := dict "serverName" (printf "%s.%s.svc" .Release.Name .Release.Namespace) }}
      tlsConfig: {{- toYaml (merge (dict) .Values.metrics.tlsConfig $default) | nindent 8 }}
      relabelings:
        # The alert rules expect one job for each cluster, whose name starts with "highwater".
        - targetLabel: job
          replacement: highwater/{{ .Release.Namespace }}/{{ .Release.Name }}
{{- end }}
