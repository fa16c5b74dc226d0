{{- $peers := list }}
{{- range $node := until (int .Values.replicas) }}
{{- $peers = append $peers (printf "%d=%s-%d.%s:7401" $node $.Release.Name $node (include "tidelog.domain" $)) }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "tidelog.labels" . | nindent 4 }}
data:
  # All nodes, so that empty ones found no second cluster while any node has data. The list is no part of the pod's
  # template, so a new node restarts no other one.
  peers: {{ join "," $peers | quote }}
  config.toml: | {{- include "tidelog.settings" . | nindent 4 }}
