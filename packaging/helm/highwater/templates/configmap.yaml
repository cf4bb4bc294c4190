apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels: {{- include "highwater.labels" . | nindent 4 }}
data:
  highwater.toml: |
    log_format = "json"

    [pds]
    {{- if .Values.pds.zone }}
    zone = {{ .Values.pds.zone | quote }}
    {{- else }}
    enabled = false
    {{- end }}

    [[listener]]
    address = "0.0.0.0:8443"
    services = ["streams"{{ if .Values.pds.zone }}, "xrpc"{{ end }}]
    tls_certificate = "/run/highwater/tls/tls.crt"
    tls_key = "/run/highwater/tls/tls.key"

    [[listener]]
    address = "0.0.0.0:14437"
    services = ["admin"]
    tls_certificate = "/run/highwater/tls/tls.crt"
    tls_key = "/run/highwater/tls/tls.key"

    # For `kubectl exec` and `kubectl port-forward`.
    [[listener]]
    address = "127.0.0.1:4437"
    services = ["streams", "admin"]
