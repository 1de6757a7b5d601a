# Chart settings. scripts/chart-readme.sh generates the table in README.md from the comment above each setting.
# values.schema.json rejects settings that are not listed here, so a misspelled name is an error.
# After a change here, `UPDATE_GOLDEN=1 make chart` updates the copy in files/defaults.yaml.

# Overrides the chart name in object names.
nameOverride: ""
# Overrides both the release name and the chart name in object names.
fullnameOverride: ""
# Labels added to every object of the chart.
commonLabels: {}
# DNS domain of the Kubernetes cluster. Brokers address each other by fully qualified name, never by IP address.
clusterDomain: cluster.local
# Address that all processes listen on. Use "::" in IPv6-only clusters.
listenAddress: 0.0.0.0
# Secrets for pulling the image, e.g. [{name: registry}].
imagePullSecrets: []

# The container image, which contains all programs.
image:
  # Registry and name of the image.
  repository: pubsub
  # Image tag. Defaults to the chart's appVersion.
  tag: ""
  # Image digest, e.g. sha256:…. Overrides the tag.
  digest: ""
  # Pull policy: IfNotPresent, Always or Never.
  pullPolicy: IfNotPresent

# The broker StatefulSet. A broker's id is its pod's ordinal + 1.
broker:
  # Number of brokers. A cluster of three tolerates the loss of one. Before you lower the number, read "Brokers and zones" in
  # README.md.
  replicaCount: 3
  # Let the operator own the StatefulSet. It then drains and removes brokers when you lower replicaCount, deletes their volumes, and
  # expands the volumes when you raise persistence.size. For an existing release, see "Managed brokers" in UPGRADING.md.
  managed: false
  # With managed, create a ValidatingAdmissionPolicy that lets only the operator lower the StatefulSet's replica count. This stops a
  # rollback from removing brokers that hold records. Creating the policy needs cluster-wide rights.
  scaleGuard: true
  # With managed, delete the volume of a broker that has been down for this long, e.g. 15m, if no ready node can mount it and all
  # its data is in sync on other brokers. Creates a ClusterRole that can read nodes and volumes. If null, never.
  replaceStrandedVolumesAfter: null
  # Number of voters (the brokers that elect the controller). If null, the number is replicaCount, but at most three. Set it to 5
  # to keep a controller while two brokers are down. An upgrade can raise the number, but never lowers it.
  founders: null
  # Rebalance replicas and leaders when brokers are added or drained: on, off, or auto, which is on only for clusters that were first
  # installed with it.
  balance: auto
  # Read each broker's zone from its node, which Kubernetes before 1.35 needs. Creates a ClusterRole that can get nodes.
  zoneFromNode: false
  # Multiplier for all protocol timeouts: 1 on ordinary networks, up to 100 on slow networks or overloaded machines.
  timeoutScale: 1
  # Log filter, e.g. info or pubsub_broker=debug,info.
  log: info
  # Publishes are rejected when the volume has fewer free bytes than this. If null, the threshold is 5 % of the volume, but at
  # least 256 MiB.
  minFreeBytes: null
  # After each broker start, rewrite the segment files that hold deleted records, returning their space sooner.
  vacuum: false
  # Delete a consumer group and its offsets after this long without members or commits, e.g. 30d. If null, groups never expire.
  groupExpiry: null
  # The longest transaction timeout that a Kafka producer may set. Flink's default needs 1h. If null, 15m.
  transactionMaxTimeout: null
  # Forget a transactional id after this long without a transaction. If null, 7d.
  transactionalIdExpiry: null
  # Each broker exports per-partition metrics for at most this many partitions, under-replicated ones first. If null, for all.
  metricsMaxPartitions: null
  # Origins (CORS) whose web pages are allowed to read responses and make changes. ["*"] allows any origin.
  corsOrigins: []
  # Maximum number of open record streams on each broker. The default, 16384, fits the default memory limit.
  maxStreams: null
  # Additional environment variables, e.g. [{name: PUBSUB_PREEMPT, value: "false"}]. Variables that the chart sets are rejected,
  # except PUBSUB_ZONE.
  extraEnv: []
  # Compute resources of each broker.
  resources:
    # Resource requests.
    requests: {cpu: 100m, memory: 256Mi}
    # Resource limits. There is no CPU limit, because throttling adds latency.
    limits: {memory: 1Gi}
  # The Service that clients use.
  service:
    # ClusterIP, NodePort or LoadBalancer. Enable TLS before you expose it outside the cluster.
    type: ClusterIP
    # Port of the Service.
    port: 8080
    # appProtocol of the client port, here and in the headless Service, for service meshes and gateways. The port also carries TLS,
    # so use tcp with a mesh that would otherwise assume plain HTTP.
    appProtocol: ""
    # Address ranges (CIDR) that are allowed to connect. Requires the type LoadBalancer. If empty, all addresses are allowed.
    loadBalancerSourceRanges: []
    # Annotations of the Service.
    annotations: {}
  # Maximum time for stopping a broker, in seconds. A terminating broker keeps running until the cluster can do without it. The
  # broker then takes up to six seconds to transfer leadership and close its files. Deleting a namespace that contains brokers takes
  # half of this maximum time.
  terminationGracePeriodSeconds: 90
  # Seconds between a pod's removal from the Service and SIGTERM, so that no request reaches a closed port.
  preStopSleepSeconds: 3
  # Seconds that a broker must be ready before a rolling update continues. A broker is ready once its replicas are in sync, or
  # have made no progress for ten minutes. A voter whose volume was replaced must also have regained its vote.
  minReadySeconds: 10
  # Allow one upgrade while some brokers are not ready, in order to repair them. If the previous upgrade also had true, give the
  # revision number of the new upgrade instead, which the error message shows.
  upgradeWhileMissing: false
  # Limits how many brokers can be evicted at the same time.
  podDisruptionBudget:
    # Create a PodDisruptionBudget.
    enabled: true
    # Maximum number of brokers that can be unavailable because of evictions.
    maxUnavailable: 1
  # Topology spread constraints of the broker pods. If null, brokers prefer different nodes. They then also prefer different zones,
  # unless affinity has a podAntiAffinity. If a constraint has no labelSelector, the chart adds one that selects the brokers.
  topologySpreadConstraints: null
  # Node and pod affinity.
  affinity: {}
  # Node selector.
  nodeSelector: {}
  # Tolerations.
  tolerations: []
  # Priority class of the pods.
  priorityClassName: ""
  # Additional pod labels.
  podLabels: {}
  # Additional pod annotations.
  podAnnotations: {}
  # Service account of the brokers. They do not use the Kubernetes API, so no token is mounted.
  serviceAccount:
    # Annotations of the service account.
    annotations: {}

# An Ingress for the HTTP API and the console. It does not carry the Kafka protocol.
ingress:
  # Create the Ingress.
  enabled: false
  # Ingress class. Defaults to the cluster's default class.
  className: ""
  # Host names, e.g. [pubsub.example.com]. At least one is required.
  hosts: []
  # Name of a Secret with the certificate that the ingress controller presents for these hosts.
  tlsSecret: ""
  # Annotations of the Ingress.
  annotations: {}

# The volume of each broker.
persistence:
  # Store records on persistent volumes.
  enabled: true
  # Must be true if persistence is disabled. Without persistence, a deleted pod loses its records, and deleting all pods loses all data.
  acceptDataLoss: false
  # Size of each volume. To change it for an existing release, set broker.managed or see UPGRADING.md.
  size: 10Gi
  # Storage class. Defaults to the cluster's default class. Use block or local storage: brokers reject network file systems.
  storageClass: ""
  # Access mode: ReadWriteOnce, or ReadWriteOncePod if the storage supports it.
  accessMode: ReadWriteOnce
  # Annotations of the PersistentVolumeClaims.
  annotations: {}

# The discovery service, through which brokers find each other. Running brokers do not depend on it.
discovery:
  # Log filter.
  log: info
  # Additional environment variables. Variables that the chart sets are rejected.
  extraEnv: []
  # appProtocol of the Service's port. If empty, tcp, because the port carries both TLS and plain HTTP.
  appProtocol: ""
  # Compute resources.
  resources:
    # Resource requests.
    requests: {cpu: 10m, memory: 16Mi}
    # Resource limits.
    limits: {memory: 64Mi}
  # Node and pod affinity.
  affinity: {}
  # Node selector.
  nodeSelector: {}
  # Tolerations.
  tolerations: []
  # Priority class of the pods.
  priorityClassName: ""
  # Additional pod labels.
  podLabels: {}
  # Additional pod annotations.
  podAnnotations: {}
  # Service account of the pod. No token is mounted.
  serviceAccount:
    # Annotations of the service account.
    annotations: {}

# The operator, which reconciles Topic, Subscription and Grant objects.
operator:
  # Install the operator.
  enabled: true
  # Number of pods. One is active, and the others are standbys that wait to take over its Lease.
  replicaCount: 1
  # Namespaces to watch: own (the release namespace), all (needs a ClusterRole), or a list. Two operators must not watch the same
  # namespace.
  watch: own
  # How the operator gets its rights if `watch` lists other namespaces. true: one ClusterRole, whose writes an admission policy
  # confines to those namespaces. false: a Role in each, which needs no cluster-wide rights to install, but such a namespace cannot
  # finish deleting while it has Topics. null means true, except for a release with crds.install=false that already has Roles.
  clusterRole: null
  # Namespaces, besides the release namespace, whose Topic objects are allowed to adopt an unmanaged topic and its records. An
  # unmanaged topic is an existing topic that no Topic object owns. ["*"] allows all namespaces.
  adoptUnmanaged: []
  # Deletion of Topic objects.
  deletion:
    # How long a deleted Topic waits for unreachable brokers before its finalizer is removed.
    deadline: 5m
  # Log filter.
  log: info
  # Additional environment variables. Variables that the chart sets are rejected.
  extraEnv: []
  # Compute resources.
  resources:
    # Resource requests.
    requests: {cpu: 20m, memory: 32Mi}
    # Resource limits.
    limits: {memory: 256Mi}
  # Node and pod affinity.
  affinity: {}
  # Node selector.
  nodeSelector: {}
  # Tolerations.
  tolerations: []
  # Priority class of the pods.
  priorityClassName: ""
  # Additional pod labels.
  podLabels: {}
  # Additional pod annotations.
  podAnnotations: {}
  # Service account of the pods.
  serviceAccount:
    # Annotations of the service account.
    annotations: {}

# The pods of Helm's hooks: those of `helm test`, and the Jobs that remove the operator's finalizers.
hooks:
  # Additional pod labels, e.g. {sidecar.istio.io/inject: "false"}.
  podLabels: {}
  # Additional pod annotations.
  podAnnotations: {}

# Teams that serve themselves. See `docs/operations/tenants.md` in the project.
tenancy:
  # Let Tenant objects turn namespaces into tenants. This gives the operator cluster-wide rights on Pubsub's resources, and adds them
  # to the roles admin, edit and view. Only one release in a Kubernetes cluster may enable it.
  enabled: false

# The CustomResourceDefinitions of Topic, Subscription, Grant, Tenant and TenantUsage.
crds:
  # Install the CRDs with the chart. They are kept on uninstall, because deleting a CRD deletes all objects of its kind.
  install: true

# Topic objects to create with the release, e.g. [{name: orders, spec: {partitions: 3}}]. They are kept on uninstall,
# and their deletionPolicy defaults to Retain.
topics: []

# Authentication and authorization. See `docs/operations/access.md` in the project.
auth:
  # Client authentication: "on", "warn", "off" or "auto". "warn" allows all requests, and logs those that "on" would reject. "auto"
  # means "on" if the cluster was created with "auto", and "off" if version 0.1.0 created the cluster.
  mode: auto
  # Service accounts, OIDC users and OIDC groups with full access, e.g. [ops/deployer, "tools/*", "user:corp:alice", "group:corp:ops"].
  # If null, all service accounts in the release namespace have full access.
  admins: null
  # OIDC issuers whose tokens are accepted, e.g. [{name: corp, issuer: "https://id.example.com", audiences: [pubsub]}]. Other fields
  # are clientId (for the console's login), clientSecretName (a Secret with the key client-secret), sendOrigin, cognitoAccessTokens,
  # scopes, userClaim, groupsClaim and ca. See docs/operations/oidc.md.
  oidc: []
  # Accepted audiences of service account tokens, besides SERVICE.NAMESPACE of the brokers. If empty, those of the Kubernetes API,
  # which every pod's default token has.
  serviceAccountAudiences: []
  # Accepted issuers of service account tokens. If empty, the operator reports the cluster's.
  serviceAccountIssuers: []
  # Name of a Secret with the key cluster-secret (at least 16 bytes), which signs requests between brokers, discovery and the
  # operator. During a rotation, the optional key cluster-secret-other holds a second secret whose signatures are also accepted. If
  # no name is given, the chart generates a Secret and keeps it across upgrades.
  existingSecret: ""

# TLS for clients. Traffic between brokers, discovery and the operator is always encrypted.
tls:
  # Accept https:// on the client port, in addition to http://.
  enabled: false
  # Reject http:// connections. Set this once all clients use TLS.
  only: false
  # Name of a Secret with tls.crt and tls.key. Brokers load renewed certificates without a restart.
  existingSecret: ""
  # The cert-manager issuer for the certificate. Without an issuer or existingSecret, the chart generates a CA and a certificate and
  # keeps them across upgrades.
  issuerRef:
    # Name of the issuer.
    name: ""
    # Issuer or ClusterIssuer.
    kind: Issuer
    # API group of the issuer.
    group: cert-manager.io
  # Additional host names for a generated or issued certificate. Adding a name renews the certificate with the same CA.
  names: []
  # Ask the issuer for localhost and the names inside the cluster too. Set this to false for a public issuer, which refuses them.
  internalNames: true
  # Common name of an issued certificate, which Vault and Venafi require. It is added to the host names.
  commonName: ""
  # Name of a Secret whose ca.crt has the CAs of client certificates. Grants can then name those certificates.
  clientCaSecret: ""

# The Kafka protocol.
kafka:
  # Serve the Kafka protocol on port 9092.
  enabled: false
  # Direct a Kafka consumer to an in-sync replica in the zone that its client.rack names.
  fetchFromZone: false
  # Create a missing topic when a Kafka client that may manage it asks for its metadata.
  autoCreateTopics: false
  # Number of partitions of a topic that a Kafka client creates without specifying one (Kafka's num.partitions).
  numPartitions: 1
  # appProtocol of the Kafka ports in all Services, e.g. tcp.
  appProtocol: ""
  # A separate Service, whose name ends in -kafka, for clients that can reach only one address, such as those outside the cluster.
  outside:
    # Create this Service, on port 9095.
    enabled: false
    # The host:port at which clients reach this Service. Defaults to localhost:9095, which suits kubectl port-forward.
    address: ""
    # Settings of this Service.
    service:
      # ClusterIP, NodePort or LoadBalancer. Enable TLS before you expose it outside the cluster.
      type: ClusterIP
      # Node port, which must match the port in kafka.outside.address. With null, Kubernetes chooses one.
      nodePort: null
      # Address ranges (CIDR) that are allowed to connect. Requires the type LoadBalancer. If empty, all addresses are allowed.
      loadBalancerSourceRanges: []
      # Annotations of the Service.
      annotations: {}

# Encryption of records at rest.
encryption:
  # Name of a Secret with the key storage-key (openssl rand -base64 32) and optionally storage-keys-old. If empty, records are not
  # encrypted.
  existingSecret: ""

# The Amazon SQS API, on the HTTP port.
sqs:
  # Serve the SQS API.
  enabled: false
  # Name of a Secret with the key sqs-secret (openssl rand -hex 24) and optionally sqs-secret-other, from which the clients'
  # credentials are derived. If empty, Helm generates one.
  existingSecret: ""

# User and groups of all pods.
podSecurity:
  # Let the cluster assign them, as OpenShift requires. The IDs below are then ignored.
  assignedByCluster: false
  # User ID of the processes. Must not be 0.
  runAsUser: 65532
  # Group ID of the processes.
  runAsGroup: 65532
  # Group ID of the files on the volumes.
  fsGroup: 65532

# Scheduled backups into object storage. See `docs/operations/backup.md` in the project.
backup:
  # When to back up, in cron format, e.g. "0 3 * * *". If empty, there is no CronJob and no backup alert.
  schedule: ""
  # Time zone of the schedule, e.g. Europe/Berlin. Defaults to that of the Kubernetes control plane.
  timeZone: ""
  # Start no backups for now, e.g. until a restore has finished.
  suspend: false
  # What happens if a backup is due while the last one has not ended. Replace stops that one and resumes it in a new pod. Forbid
  # skips the new one, so a pod that cannot start blocks all backups until you delete its Job.
  concurrencyPolicy: Replace
  # Where the backups are stored: s3://BUCKET/PREFIX, az://CONTAINER/PREFIX or gs://BUCKET/PREFIX. Required with a schedule. Give
  # each release its own prefix. Set Azure's and Google's variables in extraEnv.
  destination: ""
  # URL of an S3-compatible server. Defaults to Amazon S3.
  endpoint: ""
  # Region of the bucket. Defaults to us-east-1.
  region: ""
  # Name of a Secret with the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. If empty, the role of the service account or of the
  # node is used.
  credentialsSecret: ""
  # Name of a Secret with the key ca.crt, for an endpoint whose certificate comes from a private CA.
  caSecret: ""
  # Name of a Secret with the key backup-key (openssl rand -base64 32). If empty, backups are not encrypted. Keep a copy of the key
  # outside the cluster.
  encryptionSecret: ""
  # Back up without encryptionSecret although records are encrypted at rest.
  allowUnencrypted: false
  # Delete backups that are older than this, except the newest one. If null, none are deleted.
  keep: 30d
  # Alert when no backup has succeeded for this long. Requires metrics.prometheusRule.enabled.
  staleAfter: 26h
  # Additional environment variables. Variables that the chart sets are rejected.
  extraEnv: []
  # Compute resources.
  resources:
    # Resource requests.
    requests: {cpu: 100m, memory: 128Mi}
    # Resource limits.
    limits: {memory: 1Gi}
  # Node and pod affinity.
  affinity: {}
  # Node selector.
  nodeSelector: {}
  # Tolerations.
  tolerations: []
  # Priority class of the pods.
  priorityClassName: ""
  # Additional pod labels.
  podLabels: {}
  # Additional pod annotations.
  podAnnotations: {}
  # Service account of the pods. No token for the Kubernetes API is mounted.
  serviceAccount:
    # Annotations of the service account, e.g. {eks.amazonaws.com/role-arn: …} for workload identity.
    annotations: {}

# Makes this cluster a standby, with read-only copies of another cluster's topics. See `docs/operations/kubernetes.md` in the project.
mirror:
  # Addresses of the source's brokers, separated by commas: URLs, or kafka://HOST:PORT or kafka+tls://HOST:PORT for Apache Kafka.
  # If empty, there is no mirror Deployment.
  source: ""
  # Names of the topics to copy, or patterns with *. Required with a source.
  topics: []
  # Replication factor of the topics that the mirror creates. Defaults to that of this cluster.
  replicationFactor: null
  # How often offsets, queues, delayed records and settings are copied. Records are copied continuously.
  snapshotInterval: 5s
  # Name of a Secret whose key token holds a token for the source. A changed token needs no restart.
  tokenSecret: ""
  # Name of a Secret with the key ca.crt, for a source whose certificate comes from a private CA.
  caSecret: ""
  # How to log in to an Apache Kafka source.
  kafka:
    # SASL mechanism: PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512. Required with credentialsSecret.
    mechanism: ""
    # Name of a Secret with the keys username and password, for SASL.
    credentialsSecret: ""
    # The SASL user, if that Secret has no key username. The Secret of a Strimzi KafkaUser has none.
    user: ""
    # Name of a Secret with a client certificate and its private key.
    certificateSecret: ""
    # The certificate's key in that Secret. Strimzi uses user.crt.
    certificateItem: tls.crt
    # The private key's key in that Secret. Strimzi uses user.key.
    privateKeyItem: tls.key
  # Alert when a mirror has had no complete snapshot for this long. Requires metrics.prometheusRule.enabled.
  staleAfter: 5m
  # Additional arguments of `pubsub mirror run`.
  extraArgs: []
  # Additional environment variables. Variables that the chart sets are rejected.
  extraEnv: []
  # Compute resources.
  resources:
    # Resource requests.
    requests: {cpu: 100m, memory: 128Mi}
    # Resource limits.
    limits: {memory: 512Mi}
  # Node and pod affinity.
  affinity: {}
  # Node selector.
  nodeSelector: {}
  # Tolerations.
  tolerations: []
  # Priority class of the pod.
  priorityClassName: ""
  # Additional pod labels.
  podLabels: {}
  # Additional pod annotations.
  podAnnotations: {}
  # Service account of the pod. No token for the Kubernetes API is mounted.
  serviceAccount:
    # Annotations of the service account.
    annotations: {}

# Network access to the pods. Requires a network plugin that enforces NetworkPolicies.
networkPolicy:
  # Create NetworkPolicies.
  enabled: true
  # NetworkPolicy peers that are allowed to use the client port. If empty, everyone is allowed. Brokers and the operator are always
  # allowed.
  clientsFrom: []
  # NetworkPolicy peers that are allowed to scrape metrics. If this is empty and metrics.serviceMonitor.enabled is set, everyone is
  # allowed. If neither is set, only the brokers can be scraped, and only by peers that are allowed to use the client port. This
  # setting opens only the metrics ports of the brokers, discovery and the operator.
  metricsFrom: []
  # Admit the tunnel and the probes of Istio's ambient mode. Whoever may reach one port of a pod can then reach all of them.
  istioAmbient: false

# Prometheus and Grafana integration.
metrics:
  # Scraping. Requires the Prometheus Operator's CustomResourceDefinitions.
  serviceMonitor:
    # Create ServiceMonitors.
    enabled: false
    # Scrape interval.
    interval: 15s
    # Labels by which Prometheus selects the ServiceMonitors.
    labels: {}
  # Alerts. Requires the Prometheus Operator's CustomResourceDefinitions.
  prometheusRule:
    # Create alerting rules. Requires metrics.serviceMonitor.enabled.
    enabled: false
    # Labels by which Prometheus selects the alerting rules.
    labels: {}
  # A dashboard for Grafana's sidecar.
  dashboard:
    # Create a ConfigMap with the dashboard.
    enabled: false
    # Labels by which the sidecar finds the ConfigMap.
    labels: {grafana_dashboard: "1"}
