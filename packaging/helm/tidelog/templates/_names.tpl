{{/* The labels that select the pods of this release. Kubernetes does not let them change. */}}
{{- define "tidelog.selector" -}}
app.kubernetes.io/name: tidelog
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "tidelog.labels" -}}
{{ include "tidelog.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ .Chart.Name }}-{{ .Chart.Version }}
{{- end }}

{{/* The host name of the headless Service. That of a pod is POD.DOMAIN. */}}
{{- define "tidelog.domain" -}}
{{ .Release.Name }}.{{ .Release.Namespace }}.svc
{{- end }}
