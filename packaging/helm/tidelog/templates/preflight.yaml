{{- /*
Tries the image, the settings and the Secrets in a pod of its own. If that fails, Helm changes nothing else.

It is the pod of node 0 without what only a node may have: the labels of the selector, the volumes with data, and the
objects of this release, which do not exist before the installation.
*/}}
{{- if and (ne (toString .Values.preflight) "false") (include "tidelog.changesPods" .) }}
{{- $pod := include "tidelog.pod" . | fromYaml }}
{{- $node := first $pod.spec.containers }}
{{- $shared := include "tidelog.shared" . | fromYaml }}

{{- $variables := list }}
{{- range $node.env }}
{{- if eq (dig "valueFrom" "configMapKeyRef" "name" "" . | toString) $.Release.Name }}
{{- $variables = append $variables (dict "name" .name "value" (get $shared .valueFrom.configMapKeyRef.key)) }}
{{- else }}
{{- $variables = append $variables . }}
{{- end }}
{{- end }}

{{- $volumes := dict }}
{{- range $pod.spec.volumes }}
{{- if or .secret .downwardAPI }}{{ $volumes = set $volumes .name . }}{{ end }}
{{- end }}
{{- $mounts := list }}
{{- range $node.volumeMounts }}
{{- if hasKey $volumes .name }}{{ $mounts = append $mounts . }}{{ end }}
{{- end }}
# Not a Pod: Helm 4.2 would take the end of an earlier one for a failure of the new one (findings/helm-old-hook-pod.sh).
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ .Release.Name }}-preflight
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "tidelog.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  template:
    metadata:
      {{- $own := dict "app.kubernetes.io/name" "tidelog-preflight" "apps.kubernetes.io/pod-index" "0" }}
      labels: {{- merge $own $pod.metadata.labels | toYaml | nindent 8 }}
      annotations: {{- pick $pod.metadata.annotations "tidelog/config.toml" | toYaml | nindent 8 }}
    spec:
      {{- omit $pod.spec "serviceAccountName" "affinity" "topologySpreadConstraints" "containers" "volumes" | toYaml | nindent 6 }}
      restartPolicy: Never
      affinity: {{ pick $pod.spec.affinity "nodeAffinity" | toJson }}
      containers:
        - args: [--check-config]
          {{- omit $node "args" "env" "ports" "livenessProbe" "readinessProbe" "resources" "volumeMounts" | toYaml | nindent 10 }}
          env: {{- toYaml $variables | nindent 12 }}
          resources:
            requests: { cpu: 10m, memory: 32Mi }
            limits: { cpu: "1", memory: 256Mi }
          volumeMounts: {{- toYaml $mounts | nindent 12 }}
      volumes:
        {{- range $volumes }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
