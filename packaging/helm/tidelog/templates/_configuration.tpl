{{/*
The keys that the chart sets, with their values. Variables win over the file with `settings`, and over the variables of
the image. Kubernetes replaces $(TIDELOG_NODE).
*/}}
{{- define "tidelog.keys" -}}
{{- $kafka := .Values.kafka -}}
cluster_name: {{ .Values.clusterName | default (printf "%s.%s" .Release.Namespace .Release.Name | trunc 63) | quote }}
data_dir: /var/lib/tidelog/data
advertise_host: {{ .Release.Name }}-$(TIDELOG_NODE).{{ include "tidelog.domain" . }}
listen.native: 0.0.0.0:7400
listen.peers: 0.0.0.0:7401
listen.admin: 0.0.0.0:7403
listen.metrics: 0.0.0.0:7404
tls.ca: /etc/tidelog/nodes/ca.pem
tls.cert: /etc/tidelog/nodes/node-$(TIDELOG_NODE).pem
tls.key: /etc/tidelog/nodes/node-$(TIDELOG_NODE).key
admin.tls_cert: /etc/tidelog/hosts/tls.crt
admin.tls_key: /etc/tidelog/hosts/tls.key
kafka.tls_cert: /etc/tidelog/hosts/tls.crt
kafka.tls_key: /etc/tidelog/hosts/tls.key
{{- if or (eq $kafka.inside.security "tls") (and $kafka.outside.enabled (eq $kafka.outside.security "tls")) }}
kafka.tls_client_ca: /etc/tidelog/hosts/ca.crt
{{- end }}
{{- if $kafka.outside.enabled }}
kafka.listen: inside=0.0.0.0:9092,outside=0.0.0.0:9094
kafka.security: inside={{ $kafka.inside.security }},outside={{ $kafka.outside.security }}
kafka.advertise: outside={{ replace "{node}" "$(TIDELOG_NODE)" $kafka.outside.host }}:{{ $kafka.outside.port }}
{{- else }}
kafka.listen: inside=0.0.0.0:9092
kafka.security: inside={{ $kafka.inside.security }}
kafka.advertise: ""
{{- end }}
access.admins: {{ join "," .Values.admins | quote }}
access.admins_when_cut_off: "false"
archive.url: {{ .Values.archive.url | quote }}
{{- with (.Values.oidc).issuer }}
oidc.issuer: {{ quote . }}
oidc.audience: {{ required "`oidc.issuer` needs `oidc.audience`" $.Values.oidc.audience | quote }}
{{- end }}
{{- if (.Values.oidc).caSecret }}
oidc.ca: /etc/tidelog/oidc-ca/ca.crt
{{- end }}
{{- with ((.Values.oidc).console).clientId }}
oidc.console.client_id: {{ quote . }}
oidc.console.url: {{ required "`oidc.console.clientId` needs `oidc.console.url`" $.Values.oidc.console.url | replace "{node}" "$(TIDELOG_NODE)" | quote }}
{{- end }}
{{- if ((.Values.oidc).console).clientSecret }}
oidc.console.secret_file: /etc/tidelog/oidc-client/secret
{{- end }}
{{- with (.Values.schemas).registry }}
schemas.registry: {{ quote . }}
{{- end }}
{{- with (.Values.schemas).passwordSecret }}
schemas.user: {{ required "`schemas.passwordSecret` needs `schemas.user`" $.Values.schemas.user | quote }}
schemas.password_file: /etc/tidelog/schemas-login/password
{{- else }}
{{- if (.Values.schemas).user }}{{ fail "`schemas.user` needs `schemas.passwordSecret`" }}{{ end }}
{{- end }}
{{- if (.Values.schemas).caSecret }}
schemas.ca: /etc/tidelog/schemas-ca/ca.crt
{{- end }}
{{- if (.Values.encryption).keysSecret }}
encryption.key_file: /etc/tidelog/keys/master.keys
encryption.required: {{ dig "required" true .Values.encryption | quote }}
{{- end }}
{{- if (.Values.mirror).sourcesSecret }}
mirror.sources: /etc/tidelog/sources
{{- end }}
raft.leader_delay_seconds: {{ include "tidelog.addressSeconds" . | quote }}
zones: {{ join "," .Values.zones | quote }}
{{- end }}

{{/* The configuration file. A text, number or list in JSON is also one in TOML. */}}
{{- define "tidelog.settings" -}}
{{- $owned := concat (include "tidelog.keys" . | fromYaml | keys) (list "node" "zone" "peers" "development") -}}
# The value `settings` of the chart. All other keys are variables of the pod.
{{- range $key, $value := .Values.settings }}
{{- if has $key $owned }}
{{- fail (printf "`settings` has the key `%s`, which the chart sets itself: remove it, and see values.yaml" $key) }}
{{- end }}
{{ $key }} = {{ toRawJson $value }}
{{- end }}
{{- end }}

{{/* What all revisions share. It is no part of the pod's template, so a change restarts no pod. */}}
{{- define "tidelog.shared" -}}
{{- $peers := list }}
{{- range $node := until (int .Values.replicas) }}
{{- $peers = append $peers (printf "%d=%s-%d.%s:7401" $node $.Release.Name $node (include "tidelog.domain" $)) }}
{{- end -}}
# All nodes, so that empty ones found no second cluster while any node has data.
peers: {{ join "," $peers | quote }}
maintenance: {{ join "," .Values.maintenance | quote }}
{{- end }}

{{/*
The time after the start of a pod until all clients have its address. Kubernetes needs a part of it to publish the address.
With `--reuse-values`, a release of an older chart lacks the value.
*/}}
{{- define "tidelog.addressSeconds" -}}
{{ ternary .Values.dnsCacheSeconds 30 (hasKey .Values "dnsCacheSeconds") | int | add 10 }}
{{- end }}
