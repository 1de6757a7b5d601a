# Every setting that is off or empty by default, so that each branch of the templates is rendered.
fullnameOverride: events
commonLabels:
  team: streaming
clusterDomain: example.internal
listenAddress: "::"
image:
  tag: 0.2.0
  pullPolicy: Always
broker:
  replicaCount: 5
  founders: 5
  timeoutScale: 3
  log: pubsub_broker=debug,info
  minFreeBytes: 1073741824
  vacuum: true
  groupExpiry: 30d
  transactionMaxTimeout: 1h
  transactionalIdExpiry: 3d
  metricsMaxPartitions: 0
  maxStreams: 50000
  corsOrigins: ["https://a.example", "https://b.example"]
  extraEnv:
    - {name: PUBSUB_PREEMPT, value: "false"}
  service:
    type: LoadBalancer
    port: 80
    appProtocol: tcp
    loadBalancerSourceRanges: [192.0.2.0/24]
    annotations:
      example.com/internal: "true"
  podDisruptionBudget:
    enabled: false
  topologySpreadConstraints:
    - maxSkew: 1
      topologyKey: topology.kubernetes.io/zone
      whenUnsatisfiable: DoNotSchedule
  affinity:
    nodeAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        nodeSelectorTerms:
          - matchExpressions: [{key: disk, operator: In, values: [ssd]}]
  nodeSelector:
    pool: brokers
  tolerations:
    - {key: brokers, operator: Exists, effect: NoSchedule}
  priorityClassName: system-cluster-critical
  podLabels:
    tier: data
  podAnnotations:
    example.com/scrape: "true"
  serviceAccount:
    annotations:
      example.com/role: broker
ingress:
  enabled: true
  className: internal
  hosts: [pubsub.example.com, "*.pubsub.example.com"]
  tlsSecret: public
  annotations:
    example.com/buffering: "off"
persistence:
  size: 100Gi
  storageClass: fast
  accessMode: ReadWriteOncePod
  annotations:
    example.com/backup: "true"
discovery:
  appProtocol: tcp
  nodeSelector:
    pool: brokers
  tolerations:
    - {key: brokers, operator: Exists, effect: NoSchedule}
operator:
  watch: [team-a, team-b]
  deletion:
    deadline: 90s
podSecurity:
  runAsUser: null
  runAsGroup: null
  fsGroup: null
networkPolicy:
  clientsFrom:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: team-a
  metricsFrom:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
metrics:
  serviceMonitor:
    enabled: true
    labels:
      release: prometheus
  prometheusRule:
    enabled: true
    labels:
      release: prometheus
  dashboard:
    enabled: true
sqs:
  enabled: true
  existingSecret: keys
kafka:
  enabled: true
  fetchFromZone: true
  autoCreateTopics: true
  numPartitions: 3
  appProtocol: tcp
  outside:
    enabled: true
    address: kafka.example.com:30095
    service:
      type: NodePort
      nodePort: 30095
      annotations:
        example.com/internal: "true"
tls:
  enabled: true
  issuerRef: {name: internal, kind: ClusterIssuer}
  names: [pubsub.example.com]
  clientCaSecret: clients-ca
