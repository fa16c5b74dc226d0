{{- if .Values.metrics.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- merge (include "tidelog.labels" . | fromYaml) .Values.metrics.podMonitor.labels | toYaml | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "tidelog.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      path: /metrics
      interval: 15s
      # The alert rules and the dashboard expect `job` and `cluster`. The address of a pod changes, but not its name.
      relabelings:
        - { action: replace, targetLabel: job, replacement: tidelog }
        - { action: replace, targetLabel: cluster, replacement: {{ .Release.Namespace }}/{{ .Release.Name }} }
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
{{- end }}
