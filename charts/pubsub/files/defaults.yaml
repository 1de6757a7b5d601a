# A copy of values.yaml for templates/_defaults.tpl. `UPDATE_GOLDEN=1 make chart` writes it.
nameOverride: ""
fullnameOverride: ""
commonLabels: {}
clusterDomain: cluster.local
listenAddress: 0.0.0.0
imagePullSecrets: []
image:
  repository: pubsub
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
broker:
  replicaCount: 3
  managed: false
  scaleGuard: true
  replaceStrandedVolumesAfter: null
  founders: null
  balance: auto
  zoneFromNode: false
  timeoutScale: 1
  log: info
  minFreeBytes: null
  vacuum: false
  groupExpiry: null
  transactionMaxTimeout: null
  transactionalIdExpiry: null
  metricsMaxPartitions: null
  corsOrigins: []
  maxStreams: null
  extraEnv: []
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 1Gi}
  service:
    type: ClusterIP
    port: 8080
    appProtocol: ""
    loadBalancerSourceRanges: []
    annotations: {}
  terminationGracePeriodSeconds: 90
  preStopSleepSeconds: 3
  minReadySeconds: 10
  upgradeWhileMissing: false
  podDisruptionBudget:
    enabled: true
    maxUnavailable: 1
  topologySpreadConstraints: null
  affinity: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  serviceAccount:
    annotations: {}
ingress:
  enabled: false
  className: ""
  hosts: []
  tlsSecret: ""
  annotations: {}
persistence:
  enabled: true
  acceptDataLoss: false
  size: 10Gi
  storageClass: ""
  accessMode: ReadWriteOnce
  annotations: {}
discovery:
  log: info
  extraEnv: []
  appProtocol: ""
  resources:
    requests: {cpu: 10m, memory: 16Mi}
    limits: {memory: 64Mi}
  affinity: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  serviceAccount:
    annotations: {}
operator:
  enabled: true
  replicaCount: 1
  watch: own
  clusterRole: null
  adoptUnmanaged: []
  deletion:
    deadline: 5m
  log: info
  extraEnv: []
  resources:
    requests: {cpu: 20m, memory: 32Mi}
    limits: {memory: 256Mi}
  affinity: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  serviceAccount:
    annotations: {}
hooks:
  podLabels: {}
  podAnnotations: {}
tenancy:
  enabled: false
crds:
  install: true
topics: []
auth:
  mode: auto
  admins: null
  oidc: []
  serviceAccountAudiences: []
  serviceAccountIssuers: []
  existingSecret: ""
tls:
  enabled: false
  only: false
  existingSecret: ""
  issuerRef:
    name: ""
    kind: Issuer
    group: cert-manager.io
  names: []
  internalNames: true
  commonName: ""
  clientCaSecret: ""
kafka:
  enabled: false
  fetchFromZone: false
  autoCreateTopics: false
  numPartitions: 1
  appProtocol: ""
  outside:
    enabled: false
    address: ""
    service:
      type: ClusterIP
      nodePort: null
      loadBalancerSourceRanges: []
      annotations: {}
encryption:
  existingSecret: ""
sqs:
  enabled: false
  existingSecret: ""
podSecurity:
  assignedByCluster: false
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
backup:
  schedule: ""
  timeZone: ""
  suspend: false
  concurrencyPolicy: Replace
  destination: ""
  endpoint: ""
  region: ""
  credentialsSecret: ""
  caSecret: ""
  encryptionSecret: ""
  allowUnencrypted: false
  keep: 30d
  staleAfter: 26h
  extraEnv: []
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 1Gi}
  affinity: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  serviceAccount:
    annotations: {}
mirror:
  source: ""
  topics: []
  replicationFactor: null
  snapshotInterval: 5s
  tokenSecret: ""
  caSecret: ""
  kafka:
    mechanism: ""
    credentialsSecret: ""
    user: ""
    certificateSecret: ""
    certificateItem: tls.crt
    privateKeyItem: tls.key
  staleAfter: 5m
  extraArgs: []
  extraEnv: []
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 512Mi}
  affinity: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podLabels: {}
  podAnnotations: {}
  serviceAccount:
    annotations: {}
networkPolicy:
  enabled: true
  clientsFrom: []
  metricsFrom: []
  istioAmbient: false
metrics:
  serviceMonitor:
    enabled: false
    interval: 15s
    labels: {}
  prometheusRule:
    enabled: false
    labels: {}
  dashboard:
    enabled: false
    labels: {grafana_dashboard: "1"}
