apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "tidelog.labels" . | nindent 4 }}
spec:
  # A group has three replicas, however many nodes there are.
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "tidelog.selector" . | nindent 6 }}
