# docs/operations/kubernetes.md has the procedures. `values.schema.json` refuses unknown keys.

image:
  # Required: the image of the Containerfile, in your registry.
  repository: ""
  # Empty: the version of the chart's application.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets.
  pullSecrets: []

# Number of nodes. Pod i is node i.
replicas: 3
# The ids of the nodes that `tidelog cluster remove-node` has removed. The chart lowers `replicas` only over these.
removedNodes: []
# Allows `helm upgrade` while a pod is down. Kubernetes may then stop a second one, and partitions become unavailable.
allowUnreadyUpgrade: false
# Tries a new image or setting in a pod of its own, before any node gets it.
preflight: true
# The ids of the nodes that do not start, so that offline tools can run in their pods. It counts from a pod's next start on.
maintenance: []
# How long clients may still get the old address of a restarted pod: the sum of all caches of DNS on their way. For 10 s more
# than that, a new pod is not ready, and gets no leadership back.
dnsCacheSeconds: 30

# The name that the console and the command line show. Empty: NAMESPACE.RELEASE. It counts only while the cluster has
# no name: `tidelog cluster name` changes it later.
clusterName: ""

# The zones of the cluster, as in the label `topology.kubernetes.io/zone` of the machines. Each pod runs in one of
# them, and tidelog places replicas by zone. Kubernetes must copy that label to pods.
# Empty: Kubernetes still prefers different zones for the pods, but tidelog does not know them.
zones: []
# false: two nodes may share a machine if no other one is free. Then the loss of that machine can lose records.
separateMachines: true

storage:
  # Kubernetes does not let you change these two after the installation.
  size: 100Gi
  # Empty: the default class.
  className: ""

# The Secrets of `certificates.sh`. A node loads changed certificates without a restart.
tls:
  # ca.pem, node-I.pem and node-I.key for each node, and the administrator's profile. Empty: RELEASE-nodes.
  nodesSecret: ""
  # tls.crt and tls.key for Kafka clients and the console. Empty: RELEASE-hosts.
  hostsSecret: ""

# The clients that may do everything.
admins: ["client:admin", "user:admin"]

# `sasl_tls`: TLS and a password. `tls`: a client certificate of the authority in `ca.crt` of `tls.hostsSecret`.
kafka:
  inside:
    security: sasl_tls
  # A second listener, with one Service for each node.
  outside:
    enabled: false
    security: sasl_tls
    # The name and the port at which clients reach the Service of a node, such as kafka-{node}.example.com.
    host: ""
    port: 9094
    # LoadBalancer, or ClusterIP behind a gateway that passes TLS through.
    serviceType: LoadBalancer
    # Of each Service. `{node}` in a value stands for the id of the node.
    annotations: {}
    # Networks that may connect to a load balancer. Empty: all.
    sourceRanges: []

archive:
  # Such as s3://BUCKET/FOLDER. Empty: no archive.
  url: ""
  # A Secret whose keys become variables, such as AWS_ACCESS_KEY_ID.
  credentialsSecret: ""

# Encryption at rest. Keep a copy of the master keys outside of Kubernetes: no backup contains them.
encryption:
  # A Secret with the key `master.keys`, from `tidelog keys generate`. A node loads a changed one without a restart.
  keysSecret: ""
  # With that Secret, a new cluster encrypts from its first record on, and a running one once all pods have the key.
  # With `false`, it waits for `tidelog keys enable`.
  required: true

mirror:
  # A Secret with a key `NAME.properties` for each source of a mirror, and the PEM files that these name.
  sourcesSecret: ""

# Single sign-on. Other keys, such as `oidc.roles_claim`, go into `settings`.
oidc:
  # Such as https://login.example.com. Empty: no tokens.
  issuer: ""
  audience: ""
  # A Secret with the key `ca.crt`, if the provider has an authority of its own.
  caSecret: ""
  console:
    # Empty: the console accepts only passwords.
    clientId: ""
    # A Secret with the key `secret`. Empty: a public client.
    clientSecret: ""
    # Where browsers reach one pod, such as https://tidelog-{node}.example.com:7403.
    url: ""

# Shows and searches records of Avro, Protobuf and JSON Schema as JSON.
schemas:
  # Such as http://karapace:8081. Empty: no registry.
  registry: ""
  # For a basic login: the user, and a Secret with the key `password`.
  user: ""
  passwordSecret: ""
  # A Secret with the key `ca.crt`, if the registry has an authority of its own.
  caSecret: ""

metrics:
  # Who may connect to the port `metrics`, which needs no login: `from` of a NetworkPolicy. Empty: nobody.
  from:
    - podSelector: {}
    - namespaceSelector:
        matchLabels: { kubernetes.io/metadata.name: monitoring }
  # For the Prometheus Operator.
  podMonitor:
    enabled: false
    labels: {}

networkPolicy:
  enabled: true

# Further keys of docs/reference/configuration.md, such as `kafka.auto_create: false`. A change restarts the pods.
settings: {}

serviceAccount:
  # For example the role that may write the archive.
  annotations: {}

# A node sizes its budgets for three quarters of `limits.memory` here, or else of the machine. It does not see the request.
# For another amount, add the key `limits.memory` to `settings`.
resources:
  requests: { cpu: "1", memory: 2Gi }

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  # With `Always`, each start would visit every file, and make it readable for the group.
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }

podAnnotations: {}
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
