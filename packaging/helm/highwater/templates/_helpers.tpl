{{- define "highwater.labels" -}}
app.kubernetes.io/name: highwater
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "highwater.domain" -}}
{{ .Release.Name }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "highwater.peers" -}}
{{- range $index := until (int .Values.replicas) -}}
{{ if $index }},{{ end }}{{ $.Release.Name }}-{{ $index }}.{{ include "highwater.domain" $ }}
{{- end -}}
{{- end }}
