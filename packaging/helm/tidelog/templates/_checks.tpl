{{/* Refuses upgrades that can cost a group its majority. `helm template` knows no running release, and passes. */}}
{{- define "tidelog.checkUpgrade" -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- $before := dig "spec" "replicas" 0 $running | int }}
{{- $after := int .Values.replicas }}

{{- range $node := untilStep $after $before 1 }}
{{- if not (has (toString $node) (toStrings $.Values.removedNodes)) }}
{{- $step := printf "first run `tidelog cluster remove-node %d`, then add %d to `removedNodes`" $node $node }}
{{- fail (printf "`replicas` would fall from %d to %d and stop node %d: %s" $before $after $node $step) }}
{{- end }}
{{- end }}
{{- range .Values.removedNodes }}
{{- if lt (int .) $after }}
{{- $step := "lower `replicas`; or, if `tidelog cluster remove-node` has finished, delete its PersistentVolumeClaim, and take it out of `removedNodes`" }}
{{- fail (printf "node %d is in `removedNodes`, but `replicas` is %d and runs it: %s" (int .) $after $step) }}
{{- end }}
{{- end }}
{{- range .Values.maintenance }}
{{- if ge (int .) $after }}
{{- fail (printf "node %d is in `maintenance`, but `replicas` is %d: name nodes from 0 to %d" (int .) $after (sub $after 1)) }}
{{- end }}
{{- end }}

{{- /* Kubernetes would stop the last pod although another one is down. A stuck update may be corrected. */}}
{{- $status := dig "status" dict $running }}
{{- $ready := int $status.readyReplicas }}
{{- $isUpdating := ne (toString $status.currentRevision) (toString $status.updateRevision) }}
{{- $changesPods := include "tidelog.changesPods" . }}
{{- if and $changesPods (gt $ready 0) (lt $ready (min $before $after)) (not $isUpdating) (not .Values.allowUnreadyUpgrade) }}
{{- $step := "wait until all are ready, or set `allowUnreadyUpgrade`" }}
{{- fail (printf "only %d of %d pods are ready, and an upgrade may stop another one: %s" $ready $before $step) }}
{{- end }}
{{- end }}

{{/* Not empty if this revision creates the pods, or changes their template. */}}
{{- define "tidelog.changesPods" -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- if ne (dig "metadata" "annotations" "checksum/pod" "" $running) (include "tidelog.pod" . | sha256sum) }}true{{ end }}
{{- end }}
