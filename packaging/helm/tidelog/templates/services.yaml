# Gives each pod its host name. A node that is not ready must be reachable: it needs the others to become ready, and it
# may lead partitions.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "tidelog.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "tidelog.selector" . | nindent 4 }}
  ports:
    - { name: native, port: 7400, protocol: UDP }
    - { name: peers, port: 7401, protocol: UDP }
    - { name: admin, port: 7403 }
    - { name: metrics, port: 7404 }
    - { name: kafka, port: 9092 }
{{- $outside := .Values.kafka.outside }}
{{- if $outside.enabled }}
{{- range $node := until (int .Values.replicas) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-outside-{{ $node }}
  namespace: {{ $.Release.Namespace | quote }}
  labels: {{- include "tidelog.labels" $ | nindent 4 }}
  {{- with $outside.annotations }}
  annotations:
    {{- range $name, $value := . }}
    {{ quote $name }}: {{ replace "{node}" (toString $node) $value | quote }}
    {{- end }}
  {{- end }}
spec:
  type: {{ $outside.serviceType }}
  {{- if eq $outside.serviceType "LoadBalancer" }}
  # Keeps the address of the client. A node limits the logins of each address.
  externalTrafficPolicy: Local
  {{- with $outside.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  {{- end }}
  publishNotReadyAddresses: true
  selector:
    {{- include "tidelog.selector" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $.Release.Name }}-{{ $node }}
  ports:
    - { name: kafka, port: {{ $outside.port }}, targetPort: 9094 }
{{- end }}
{{- end }}
