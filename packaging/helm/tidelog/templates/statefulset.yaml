{{- include "tidelog.checkUpgrade" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "tidelog.labels" . | nindent 4 }}
  annotations:
    checksum/pod: {{ include "tidelog.pod" . | sha256sum | quote }}
spec:
  serviceName: {{ .Release.Name }}
  replicas: {{ .Values.replicas }}
  # No node becomes ready alone.
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  selector:
    matchLabels: {{- include "tidelog.selector" . | nindent 6 }}
  template: {{- include "tidelog.pod" . }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size }} }

{{/* The template of the pods. Each change of it restarts them. */}}
{{- define "tidelog.pod" }}
    metadata:
      labels: {{- merge (include "tidelog.selector" . | fromYaml) .Values.podLabels | toYaml | nindent 8 }}
      annotations:
        # Each revision has its own file. So a wrong setting reaches no pod that the update has not replaced.
        tidelog/config.toml: {{ include "tidelog.settings" . | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ .Release.Name }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.settings | dig "stop_seconds" 20 | int | add 10 }}
      securityContext: {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- range . }}
        - name: {{ quote . }}
        {{- end }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- if .Values.separateMachines }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "tidelog.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "tidelog.selector" . | nindent 20 }}
          {{- end }}
        {{- with .Values.zones }}
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - { key: topology.kubernetes.io/zone, operator: In, values: {{ toJson . }} }
        {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          {{- if .Values.zones }}
          whenUnsatisfiable: DoNotSchedule
          # A volume stays in its zone. So a pod waits for a zone without machines, and does not take another one.
          minDomains: {{ len .Values.zones }}
          {{- else }}
          whenUnsatisfiable: ScheduleAnyway
          {{- end }}
          labelSelector:
            matchLabels: {{- include "tidelog.selector" . | nindent 14 }}
      containers:
        - name: tidelogd
          {{- $repository := required "set `image.repository` to the image of tidelog in your registry" .Values.image.repository }}
          image: "{{ $repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/usr/bin/tidelogd]
          args: ["--maintenance=$(NODES_IN_MAINTENANCE)"]
          env:
            - { name: TIDELOG_CONFIG, value: /etc/tidelog/settings/config.toml }
            - name: TIDELOG_NODE
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" }
            - name: TIDELOG_PEERS
              valueFrom:
                configMapKeyRef: { name: {{ .Release.Name }}, key: peers }
            - name: NODES_IN_MAINTENANCE
              valueFrom:
                configMapKeyRef: { name: {{ .Release.Name }}, key: maintenance }
            {{- if .Values.zones }}
            - name: TIDELOG_ZONE
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" }
            {{- end }}
            {{- range $key, $value := include "tidelog.keys" . | fromYaml }}
            - { name: TIDELOG_{{ replace "." "_" $key | upper }}, value: {{ quote $value }} }
            {{- end }}
            # For `kubectl exec POD -- tidelog …`.
            - { name: TIDELOG_PROFILE, value: /etc/tidelog/nodes/admin.toml }
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.archive.credentialsSecret }}
          envFrom:
            - secretRef: { name: {{ quote . }} }
          {{- end }}
          ports:
            - { name: native, containerPort: 7400, protocol: UDP }
            - { name: peers, containerPort: 7401, protocol: UDP }
            - { name: admin, containerPort: 7403 }
            - { name: metrics, containerPort: 7404 }
            - { name: kafka, containerPort: 9092 }
            {{- if .Values.kafka.outside.enabled }}
            - { name: kafka-outside, containerPort: 9094 }
            {{- end }}
          # It also answers during a long recovery. With /readyz, Kubernetes would kill a node that copies data.
          livenessProbe:
            httpGet: { path: /healthz, port: metrics }
            timeoutSeconds: 5
            periodSeconds: 10
            failureThreshold: 6
          # Ready: all replicas of this node count, and clients know its new address. So the next pod may stop.
          # Unlike `minReadySeconds`, the delay also holds up evictions.
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            initialDelaySeconds: {{ include "tidelog.addressSeconds" . }}
            timeoutSeconds: 5
            periodSeconds: 5
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          terminationMessagePolicy: FallbackToLogsOnError
          # Kubernetes would never update a file that is mounted with `subPath`.
          volumeMounts:
            - { name: data, mountPath: /var/lib/tidelog }
            - { name: settings, mountPath: /etc/tidelog/settings, readOnly: true }
            - { name: nodes, mountPath: /etc/tidelog/nodes, readOnly: true }
            - { name: hosts, mountPath: /etc/tidelog/hosts, readOnly: true }
            {{- if (.Values.oidc).caSecret }}
            - { name: oidc-ca, mountPath: /etc/tidelog/oidc-ca, readOnly: true }
            {{- end }}
            {{- if ((.Values.oidc).console).clientSecret }}
            - { name: oidc-client, mountPath: /etc/tidelog/oidc-client, readOnly: true }
            {{- end }}
            {{- if (.Values.schemas).passwordSecret }}
            - { name: schemas-login, mountPath: /etc/tidelog/schemas-login, readOnly: true }
            {{- end }}
            {{- if (.Values.schemas).caSecret }}
            - { name: schemas-ca, mountPath: /etc/tidelog/schemas-ca, readOnly: true }
            {{- end }}
            {{- if (.Values.mirror).sourcesSecret }}
            - { name: sources, mountPath: /etc/tidelog/sources, readOnly: true }
            {{- end }}
            {{- if (.Values.encryption).keysSecret }}
            - { name: keys, mountPath: /etc/tidelog/keys, readOnly: true }
            {{- end }}
            - { name: temporary, mountPath: /tmp }
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: settings
          downwardAPI:
            items:
              - { path: config.toml, fieldRef: { fieldPath: "metadata.annotations['tidelog/config.toml']" } }
        # Mode 440.
        - name: nodes
          secret: { secretName: {{ .Values.tls.nodesSecret | default (print .Release.Name "-nodes") }}, defaultMode: 288 }
        - name: hosts
          secret: { secretName: {{ .Values.tls.hostsSecret | default (print .Release.Name "-hosts") }}, defaultMode: 288 }
        {{- with (.Values.oidc).caSecret }}
        - name: oidc-ca
          secret: { secretName: {{ quote . }}, defaultMode: 288, items: [{ key: ca.crt, path: ca.crt }] }
        {{- end }}
        {{- with ((.Values.oidc).console).clientSecret }}
        - name: oidc-client
          secret: { secretName: {{ quote . }}, defaultMode: 288, items: [{ key: secret, path: secret }] }
        {{- end }}
        {{- with (.Values.schemas).passwordSecret }}
        - name: schemas-login
          secret: { secretName: {{ quote . }}, defaultMode: 288, items: [{ key: password, path: password }] }
        {{- end }}
        {{- with (.Values.schemas).caSecret }}
        - name: schemas-ca
          secret: { secretName: {{ quote . }}, defaultMode: 288, items: [{ key: ca.crt, path: ca.crt }] }
        {{- end }}
        {{- with (.Values.mirror).sourcesSecret }}
        - name: sources
          # A node also starts after the migration, when the Secret is gone.
          secret: { secretName: {{ quote . }}, defaultMode: 288, optional: true }
        {{- end }}
        {{- with (.Values.encryption).keysSecret }}
        - name: keys
          secret: { secretName: {{ quote . }}, defaultMode: 288 }
        {{- end }}
        - name: temporary
          emptyDir: {}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}
