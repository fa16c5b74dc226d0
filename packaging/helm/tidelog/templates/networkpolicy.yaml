{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "tidelog.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "tidelog.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    # These ports demand TLS and a login.
    - ports:
        - { port: 7400, protocol: UDP }
        - { port: 7403, protocol: TCP }
        - { port: 9092, protocol: TCP }
        - { port: 9094, protocol: TCP }
    - ports: [{ port: 7401, protocol: UDP }]
      from:
        - podSelector:
            matchLabels: {{- include "tidelog.selector" . | nindent 14 }}
    {{- with .Values.metrics.from }}
    - ports: [{ port: 7404, protocol: TCP }]
      from: {{- toYaml . | nindent 8 }}
    {{- end }}
{{- end }}
