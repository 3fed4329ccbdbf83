# Resources are named after the release. See docs/deploy/kubernetes.md for examples.

image:
  # There is no published image: build deploy/container/Containerfile and push it to your registry.
  repository: millrace
  tag: local
  # Empty for the default of Kubernetes.
  pullPolicy: ""
  # Names of Secrets.
  pullSecrets: []

# An existing Secret with the cluster secret in its key `secret`. Empty for the name of the release.
clusterSecretName: ""

# `secured` turns on TLS, logins, ACLs, the metrics token and the NetworkPolicy, with the Secrets of `millrace setup --kubernetes`.
# With `manual`, they are off unless you set their values. Empty for `secured` at the install, and for no change at an upgrade.
# `helm template` and Argo CD cannot tell those apart, so they need a value.
security: ""

# A Secret whose key `token` Prometheus must present. Scrapes use TLS if the controllers do. If secured, empty for RELEASE-metrics.
metricsSecretName: ""

# Cluster-wide Kafka configs, which a job sets after each install and upgrade. Removing one here does not reset it: set it to "".
# Unless given here, default.replication.factor is the number of brokers up to 3, and min.insync.replicas is 2 if that is 3 or more.
# An upgrade keeps what you have set these two to by other means.
clusterConfig: {}

brokers:
  # To lower this, drain the brokers with the highest ids and list them in upgrade.drainedBrokers.
  replicas: 3
  # docs/deploy/kubernetes.md says how to grow the volumes. An empty class is the default storage class.
  storage: {size: 100Gi, className: ""}
  # A broker sizes its shards and buffers for the limits.
  resources:
    requests: {cpu: "2", memory: 2048Mi}
    limits: {cpu: "2", memory: 2048Mi}
  # The size of the memory volume for the tail. The chart raises it to 40Mi per shard.
  tailSize: 512Mi
  # Settings of broker.toml, such as `log_format: json`. A change restarts the brokers one at a time.
  config: {}
  podDisruptionBudget: {enabled: true, maxUnavailable: 1}
  # These have the formats of Kubernetes.
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""

controllers:
  # 1, 3 or 5. Choose it before the install: an upgrade cannot change the quorum.
  replicas: 3
  # A Secret with tls.crt, tls.key and ca.crt turns on mutual TLS for all connections to the controllers. Choose it before the install.
  # If secured, empty for RELEASE-control-tls.
  tlsSecretName: ""
  storage: {size: 10Gi, className: ""}
  resources:
    requests: {cpu: 500m, memory: 1024Mi}
    limits: {memory: 1024Mi}
  # Settings of controller.toml.
  config: {}
  podDisruptionBudget: {enabled: true, maxUnavailable: 1}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
  podLabels: {}
  podAnnotations: {}
  nodeSelector: {}
  tolerations: []
  affinity: {}
  priorityClassName: ""

# The schema registry, at the Service RELEASE-registry on port 8081.
registry:
  enabled: false
  replicas: 2
  # A Secret whose key `client.properties` has its login to the brokers. If secured, empty for the administrator's.
  clientSecretName: ""
  # A Secret with tls.crt and tls.key for HTTPS. Empty for that of the internal listener.
  tlsSecretName: ""
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 1024Mi}
  extraEnv: []
  nodeSelector: {}
  tolerations: []

# Whether the install forms a new cluster. Turn it off to restore one with `millrace restore`, and with Argo CD after the first sync.
formCluster: true

# The job that sets clusterConfig and creates the administrator. It has the controllers' nodeSelector and tolerations.
job:
  # As a hook, the job is replaced at each upgrade, and Helm waits for it. Turn this off to apply the output of `helm template`.
  # That also turns off upgrade.rolloutJob.
  helmHook: true
  # Also of the job that forms the cluster, and of the rollout's jobs.
  podAnnotations: {}

upgrade:
  # Hooks replace the pods, and stop no ready pod while another is down. They need a Role and access to the Kubernetes API.
  rolloutJob: true
  # Start an upgrade although a pod is down. Without the hooks, Kubernetes then stops a second pod.
  allowUnready: false
  # The ids of the brokers that a lower brokers.replicas may stop.
  drainedBrokers: []
  # The number of voters, if you have changed the quorum. 0 for the number of installed controllers.
  voters: 0

# Whether an even spread of the brokers, and of the controllers, over the nodes is `required` or `preferred`.
# Empty for `required` at the install, and for no change at an upgrade.
nodeSpread: ""

# Of all pods.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65534
  runAsGroup: 65534
  fsGroup: 65534
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}

zones:
  # Require an even spread of the brokers, and of the controllers, over the nodes' topology.kubernetes.io/zone.
  spread: false
  # Use each broker's zone as its rack. Needs Kubernetes 1.35, which copies that label from a node to its pods.
  asRacks: false

listeners:
  # Port 9092, for replication and for clients inside Kubernetes.
  internal:
    # PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL. Choose it before the install. Empty for SASL_SSL if secured, or else PLAINTEXT.
    protocol: ""
    # For SSL and SASL_SSL: a Secret with tls.crt, tls.key and ca.crt. If secured, empty for RELEASE-tls.
    tlsSecretName: ""
    # Whether clients need a certificate that ca.crt trusts: none, requested or required.
    clientAuth: none

  # Port 9094, with one Service for each broker and one to bootstrap from.
  external:
    enabled: false
    protocol: SASL_SSL
    # This Secret needs ca.crt only with clientAuth.
    tlsSecretName: ""
    clientAuth: none
    # LoadBalancer or NodePort.
    type: LoadBalancer
    # The host that a broker advertises. {id} stands for its id, as in "broker-{id}.example.com".
    # With NodePort, an empty host is the IP address of the broker's node.
    host: ""
    # The port of the Services, which the brokers advertise with LoadBalancer.
    port: 9094
    # With NodePort, the bootstrap Service has this node port, and a broker has this port plus its id.
    nodePortBase: 30092
    # Local preserves the clients' addresses, which host ACLs, connection limits and networkPolicy.externalClients use.
    externalTrafficPolicy: Cluster
    loadBalancerClass: ""
    loadBalancerSourceRanges: []
    # Of each broker's Service. {id} in a value stands for the broker's id.
    annotations: {}
    bootstrapAnnotations: {}
    # By broker id, another advertised host or port, or more annotations: {"2": {host: 203.0.113.7, port: 443, annotations: {}}}
    overrides: {}

sasl:
  # Also PLAIN, and OAUTHBEARER with its settings in brokers.config.
  mechanisms: [SCRAM-SHA-256, SCRAM-SHA-512]
  admin:
    username: admin
    # An existing Secret with the key `password`. If set, the job creates this user or resets its password, and it is a super user.
    # If secured, empty for RELEASE-admin.
    passwordSecretName: ""

acls:
  # true or false. Empty to follow `security`.
  enabled: ""
  # Principals, such as "User:CN=backup".
  superUsers: []

# The object store for tiered topics. A change restarts the brokers one at a time.
tieredStorage:
  # s3://BUCKET, gs://BUCKET or az://ACCOUNT/CONTAINER, each with an optional /PREFIX.
  # Or a directory on a volume that all brokers share through brokers.extraVolumeMounts. Empty for no store.
  store: ""
  # The URL of an S3-compatible server. Empty for AWS.
  endpoint: ""
  # Empty for us-east-1, or with instanceCredentials for the pod's AWS_REGION.
  region: ""
  # An existing Secret whose key `credentials` has the keys file, for S3 with the lines aws_access_key_id= and aws_secret_access_key=.
  keysSecretName: ""
  # Instead of the Secret, use IRSA, EKS Pod Identity or the node's role.
  instanceCredentials: false
  # The brokers' service account, for instanceCredentials.
  serviceAccount:
    create: false
    # An existing account, or the one to create. With `create`, empty for RELEASE-broker.
    name: ""
    # Of the created account. IRSA needs eks.amazonaws.com/role-arn.
    annotations: {}
  # How long an object stays after it has expired, such as 30m. Empty for the broker's default. A deleted topic's objects stay
  # for the broker's tiered_restore_window instead, by default a day.
  deleteDelay: ""

# Restricts incoming connections. The release's own pods can always reach the internal listener and the controllers.
# Each list holds NetworkPolicy peers, and an empty list admits no one else.
# Outgoing connections, such as those to the object store, are not restricted.
networkPolicy:
  # true or false. Empty to follow `security`.
  enabled: ""
  # The internal listener and the registry. By default, all pods of the namespace.
  clients:
    - podSelector: {}
  # The external listener.
  externalClients:
    - ipBlock: {cidr: 0.0.0.0/0}
    - ipBlock: {cidr: "::/0"}
  # The metrics ports, such as Prometheus.
  monitoring: []
  # The controllers' port, for pods that run millrace-controller commands.
  operators: []

# Needs the Prometheus Operator.
serviceMonitor:
  enabled: false
  # The labels by which your Prometheus selects ServiceMonitors.
  labels: {}
  interval: 15s
  # The `cluster` label of all series. Empty for the name of the release.
  clusterLabel: ""
