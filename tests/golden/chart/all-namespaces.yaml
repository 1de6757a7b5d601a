---
# Source: pubsub/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: pubsub-broker
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: pubsub
      app.kubernetes.io/instance: pubsub
      app.kubernetes.io/component: broker
  policyTypes: [Ingress]
  ingress:
    # Election, heartbeats, replication, and what discovery pushes.
    - ports: [{port: 5000}]
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: pubsub
              app.kubernetes.io/instance: pubsub
              app.kubernetes.io/component: broker
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: pubsub
              app.kubernetes.io/instance: pubsub
              app.kubernetes.io/component: discovery
    # The API. It can't be told apart from managing topics.
    - ports: [{port: 8080}, {port: 8090}]
---
# Source: pubsub/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: pubsub-discovery
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: discovery
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: pubsub
      app.kubernetes.io/instance: pubsub
      app.kubernetes.io/component: discovery
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 9090}]
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: pubsub
              app.kubernetes.io/instance: pubsub
              app.kubernetes.io/component: broker
---
# Source: pubsub/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: pubsub-operator
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: pubsub
      app.kubernetes.io/instance: pubsub
      app.kubernetes.io/component: operator
  policyTypes: [Ingress]
---
# Source: pubsub/templates/broker/poddisruptionbudget.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: pubsub-broker
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
spec:
  maxUnavailable: 1
  # A broker that does not work must not keep its node from being drained.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: pubsub
      app.kubernetes.io/instance: pubsub
      app.kubernetes.io/component: broker
---
# Source: pubsub/templates/broker/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: pubsub-broker
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
automountServiceAccountToken: false
---
# Source: pubsub/templates/discovery/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: pubsub-discovery
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: discovery
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
automountServiceAccountToken: false
---
# Source: pubsub/templates/operator/rbac.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: pubsub-operator
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
---
# Source: pubsub/templates/broker/managed.yaml
# Tells the operator whether it manages the brokers' StatefulSet. It exists in both modes and is applied before the StatefulSet,
# so that the operator has stopped writing when Helm or kubectl takes the StatefulSet back.
apiVersion: v1
kind: ConfigMap
metadata:
  name: pubsub-broker
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
data:
  managed: "false"
---
# Source: pubsub/templates/operator/rbac.yaml
# A ClusterRole's name belongs to the whole cluster, so it carries the namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: pubsub-pubsub-operator
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
rules:
  - apiGroups: [pubsub.dev]
    resources: [topics]
    verbs: [get, list, watch, patch]
  - apiGroups: [pubsub.dev]
    resources: [subscriptions, grants]
    verbs: [list, watch]
  - apiGroups: [pubsub.dev]
    resources: [topics/status, subscriptions/status, grants/status]
    verbs: [patch]
  # To revoke the tokens of deleted accounts.
  - apiGroups: [""]
    resources: [serviceaccounts]
    verbs: [list, watch]
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create, patch]
  # To keep the records of Topics that are deleted together with their CRD.
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames: [topics.pubsub.dev]
    verbs: [get]
---
# Source: pubsub/templates/operator/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: pubsub-pubsub-operator
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: pubsub-pubsub-operator
subjects:
  - kind: ServiceAccount
    name: pubsub-operator
    namespace: "pubsub"
---
# Source: pubsub/templates/operator/rbac-brokers.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: pubsub-operator-brokers
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
rules:
  # To revoke the tokens of deleted accounts.
  - apiGroups: [""]
    resources: [serviceaccounts]
    verbs: [list, watch]
  # To learn whether broker.managed is set.
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [pubsub-broker]
    verbs: [get, list, watch]
  # To annotate the brokers' claims, so that Argo CD keeps them.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames:
      - data-pubsub-broker-0
      - data-pubsub-broker-1
      - data-pubsub-broker-2
    verbs: [get, patch]
---
# Source: pubsub/templates/operator/rbac.yaml
# Only in its own namespace: the Lease, grants, and whether the brokers' StatefulSet is still there.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: pubsub-operator-own
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
rules:
  # What does not exist yet can't be named, so that making it is one rule and changing it another.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [pubsub-operator]
    verbs: [get, update]
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [pubsub-broker]
    verbs: [get]
  - apiGroups: [pubsub.dev]
    resources: [grants]
    verbs: [get, list, watch]
  - apiGroups: [pubsub.dev]
    resources: [grants/status]
    verbs: [patch]
---
# Source: pubsub/templates/operator/rbac-brokers.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: pubsub-operator-brokers
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: pubsub-operator-brokers
subjects:
  - kind: ServiceAccount
    name: pubsub-operator
    namespace: "pubsub"
---
# Source: pubsub/templates/operator/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: pubsub-operator-own
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: pubsub-operator-own
subjects:
  - kind: ServiceAccount
    name: pubsub-operator
    namespace: "pubsub"
---
# Source: pubsub/templates/broker/services.yaml
# Gives every broker a name that outlives its address. Brokers must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: pubsub-broker
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/component: broker
  ports:
    - {name: http, port: 8080, targetPort: http}
    - {name: metrics, port: 8090, targetPort: metrics}
    - {name: peer, port: 5000, targetPort: peer}
---
# Source: pubsub/templates/broker/services.yaml
# What clients use: any broker answers any request.
apiVersion: v1
kind: Service
metadata:
  name: pubsub
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: client
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/component: broker
  ports:
    - {name: http, port: 8080, targetPort: http}
---
# Source: pubsub/templates/discovery/service.yaml
apiVersion: v1
kind: Service
metadata:
  name: pubsub-discovery
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: discovery
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
spec:
  selector:
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/component: discovery
  ports:
    # Brokers connect with TLS. Without appProtocol, a service mesh would conclude from the name that they send plain HTTP.
    - {name: http, port: 9090, targetPort: http, appProtocol: "tcp"}
    - {name: metrics, port: 8090, targetPort: metrics}
---
# Source: pubsub/templates/discovery/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: pubsub-discovery
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: discovery
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
  annotations:
    # Read by later upgrades, which never lower it.
    pubsub.dev/founders: "3"
spec:
  # What it knows is in its memory, and brokers tell it again within seconds. The next pod must be ready before this one goes: one
  # that can't start takes nothing away. Two at once do no harm, since brokers forget nobody whom one of them lacks.
  replicas: 1
  strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}
  selector:
    matchLabels:
      app.kubernetes.io/name: pubsub
      app.kubernetes.io/instance: pubsub
      app.kubernetes.io/component: discovery
  template:
    metadata:
      labels:
        app.kubernetes.io/component: discovery
        app.kubernetes.io/instance: pubsub
        app.kubernetes.io/name: pubsub
    spec:
      serviceAccountName: pubsub-discovery
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      dnsConfig:
        options: [{name: ndots, value: "1"}, {name: timeout, value: "1"}, {name: attempts, value: "3"}]
      tolerations:
        - effect: NoExecute
          key: node.kubernetes.io/not-ready
          operator: Exists
          tolerationSeconds: 10
        - effect: NoExecute
          key: node.kubernetes.io/unreachable
          operator: Exists
          tolerationSeconds: 10
      containers:
        - name: discovery
          image: pubsub:0.6.0
          imagePullPolicy: IfNotPresent
          command: [/pubsub-discovery]
          env:
            - {name: DISCOVERY_HOST, value: "0.0.0.0"}
            - {name: DISCOVERY_PORT, value: "9090"}
            - {name: DISCOVERY_METRICS_PORT, value: "8090"}
            # Told to brokers whose volume belongs to no cluster yet; all others know better.
            - {name: GENESIS_VOTERS, value: "1,2,3"}
            - {name: PUBSUB_LOG, value: "info"}
            - name: PUBSUB_CLUSTER_SECRET
              value: ""
              valueFrom: {secretKeyRef: {name: cluster, key: cluster-secret}}
            - name: PUBSUB_CLUSTER_SECRET_OTHER
              valueFrom: {secretKeyRef: {name: cluster, key: cluster-secret-other, optional: true}}
          ports:
            - {name: http, containerPort: 9090}
            - {name: metrics, containerPort: 8090}
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 3
          resources:
            limits:
              memory: 64Mi
            requests:
              cpu: 10m
              memory: 16Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
---
# Source: pubsub/templates/operator/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: pubsub-operator
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: pubsub
      app.kubernetes.io/instance: pubsub
      app.kubernetes.io/component: operator
  template:
    metadata:
      labels:
        app.kubernetes.io/component: operator
        app.kubernetes.io/instance: pubsub
        app.kubernetes.io/name: pubsub
    spec:
      serviceAccountName: pubsub-operator
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      tolerations:
        - effect: NoExecute
          key: node.kubernetes.io/not-ready
          operator: Exists
          tolerationSeconds: 10
        - effect: NoExecute
          key: node.kubernetes.io/unreachable
          operator: Exists
          tolerationSeconds: 10
      containers:
        - name: operator
          image: pubsub:0.6.0
          imagePullPolicy: IfNotPresent
          command: [/pubsub-operator, run]
          env:
            # The pod's name becomes the holder of the Lease.
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: PUBSUB_LEASE, value: "pubsub-operator"}
            - {name: PUBSUB_WATCH, value: "all"}
            - {name: PUBSUB_BROKERS, value: "http://pubsub.pubsub.svc.cluster.local:8080"}
            - name: PUBSUB_CLUSTER_SECRET
              value: ""
              valueFrom: {secretKeyRef: {name: cluster, key: cluster-secret}}
            # Once it is gone the brokers are gone for good, and deleted Topics are let go.
            - {name: PUBSUB_STATEFULSET, value: "pubsub-broker"}
            - {name: PUBSUB_DELETION_DEADLINE_SECONDS, value: "300"}
            - {name: OPERATOR_HOST, value: "0.0.0.0"}
            - {name: OPERATOR_PORT, value: "8090"}
            - {name: PUBSUB_LOG, value: "info"}
          ports:
            - {name: metrics, containerPort: 8090}
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 3
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 20m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
---
# Source: pubsub/templates/broker/statefulset.yaml
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: pubsub-broker
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
spec:
  serviceName: pubsub-broker
  replicas: 3
  # A cluster that was down needs most of its brokers at once: started one after the other, the first would wait for ever.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  updateStrategy: {type: RollingUpdate}
  # Kubernetes cannot know whether a broker was drained, so it must not delete volumes.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels:
      app.kubernetes.io/name: pubsub
      app.kubernetes.io/instance: pubsub
      app.kubernetes.io/component: broker
  template:
    metadata:
      labels:
        app.kubernetes.io/component: broker
        app.kubernetes.io/instance: pubsub
        app.kubernetes.io/name: pubsub
    spec:
      serviceAccountName: pubsub-broker
      automountServiceAccountToken: false
      # Variables of Services would be taken for settings, e.g. DISCOVERY_PORT.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 90
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      dnsConfig:
        options: [{name: ndots, value: "1"}, {name: timeout, value: "1"}, {name: attempts, value: "3"}]
      topologySpreadConstraints:
        # The scheduler ignores all soft constraints for a node that lacks the label of one, so zones are spread by anti-affinity.
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: pubsub
              app.kubernetes.io/instance: pubsub
              app.kubernetes.io/component: broker
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: broker
                  app.kubernetes.io/instance: pubsub
                  app.kubernetes.io/name: pubsub
              topologyKey: topology.kubernetes.io/zone
            weight: 100
      containers:
        - name: broker
          image: pubsub:0.6.0
          imagePullPolicy: IfNotPresent
          command: [/pubsub-broker]
          env:
            # The id is the ordinal at the end of the name, plus one. The number of brokers is not in here: scaling restarts nobody.
            - name: BROKER_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: BROKER_HTTP_HOST, value: "0.0.0.0"}
            - {name: BROKER_HTTP_PORT, value: "8080"}
            - {name: PUBSUB_PROBE_PORT, value: "8090"}
            # For the command line: `kubectl exec … -- /pubsub topic list`.
            - {name: BROKER_API, value: "http://127.0.0.1:8080"}
            - {name: BROKER_API_BASE, value: "http://$(BROKER_NAME).pubsub-broker.pubsub.svc.cluster.local:8080"}
            - {name: ELECTION_HOST, value: "0.0.0.0"}
            - {name: ELECTION_PORT, value: "5000"}
            # The node's zone, where Kubernetes (1.35 or newer) tells the pod. Copies of a partition are spread over zones.
            - name: PUBSUB_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            # Brokers warn when voters share a node.
            - name: PUBSUB_NODE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - {name: PEER_BASE, value: "http://$(BROKER_NAME).pubsub-broker.pubsub.svc.cluster.local:5000"}
            - {name: DISCOVERY_URL, value: "http://pubsub-discovery.pubsub.svc.cluster.local:9090"}
            # Not the volume's root, which may hold a lost+found; and a directory can be moved aside within its volume.
            - {name: PUBSUB_DATA_DIR, value: /data/broker}
            # For large queries of `pubsub inspect`. An emptyDir would stop `kubectl drain`.
            - {name: SQLITE_TMPDIR, value: /data}
            - {name: PUBSUB_LOG, value: "info"}
            - {name: PUBSUB_TIMEOUT_SCALE, value: "1"}
            - {name: PUBSUB_BALANCE, value: "auto"}
            - {name: PUBSUB_AUTH, value: "auto"}
            - {name: PUBSUB_ADMINS, value: "pubsub/*"}
            - {name: PUBSUB_AUDIENCE, value: "pubsub.pubsub"}
            - name: PUBSUB_CLUSTER_SECRET
              value: ""
              valueFrom: {secretKeyRef: {name: cluster, key: cluster-secret}}
            - name: PUBSUB_CLUSTER_SECRET_OTHER
              valueFrom: {secretKeyRef: {name: cluster, key: cluster-secret-other, optional: true}}
            # The operator writes this Secret if a later revision turns on encryption. After a rollback, its records stay readable.
            - name: PUBSUB_STORAGE_KEYS_OLD
              valueFrom: {secretKeyRef: {name: pubsub-broker-rollback-keys, key: storage-keys-old, optional: true}}
          ports:
            - {name: http, containerPort: 8080}
            - {name: metrics, containerPort: 8090}
            - {name: peer, containerPort: 5000}
          # Each probe asks about this process alone. A broker that others can't reach, or a cluster without a controller,
          # is not mended by restarting brokers.
          startupProbe:
            # Opening a large volume after a crash may take minutes; fifteen are given. Writing all of it anew may take hours.
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 5
            failureThreshold: 180
            terminationGracePeriodSeconds: 60
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            # A process that hangs does not hear the signal to stop, and nothing is gained by waiting for it.
            terminationGracePeriodSeconds: 60
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 3
          lifecycle:
            # Services forget the pod first. The broker runs on until the others can do without it: a rolling update does not look at
            # the pods that it has not come to. Then the signal to stop has leaderships handed over.
            preStop:
              exec:
                command:
                  - /pubsub
                  - cluster
                  - leave
                  - --broker=http://127.0.0.1:8080
                  - --peer=http://127.0.0.1:5000
                  - --linger=3
                  - --within=77
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 100m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 10Gi}}
---
# Source: pubsub/templates/topics.yaml
apiVersion: pubsub.dev/v1alpha1
kind: Topic
metadata:
  name: orders
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: topic
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
  # An entry that is taken off the list, or a release that is removed, must not delete records.
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  deletionPolicy: Retain
  minInSyncReplicas: 2
  partitions: 3
  replicationFactor: 3
---
# Source: pubsub/templates/topics.yaml
apiVersion: pubsub.dev/v1alpha1
kind: Topic
metadata:
  name: audit
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: topic
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
  # An entry that is taken off the list, or a release that is removed, must not delete records.
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
spec:
  deletionPolicy: Retain
---
# Source: pubsub/templates/tests/publish-consume.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: pubsub-test-publish
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: test
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  records: |
    one
    two
    three
---
# Source: pubsub/templates/tests/publish-consume.yaml
apiVersion: v1
kind: Pod
metadata:
  name: pubsub-test-topic
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: test
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-weight: "2"
spec:
  restartPolicy: OnFailure
  # It is tried again until then.
  activeDeadlineSeconds: 120
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  dnsConfig:
    options: [{name: ndots, value: "1"}, {name: timeout, value: "1"}, {name: attempts, value: "3"}]
  tolerations:
    - effect: NoExecute
      key: node.kubernetes.io/not-ready
      operator: Exists
      tolerationSeconds: 10
    - effect: NoExecute
      key: node.kubernetes.io/unreachable
      operator: Exists
      tolerationSeconds: 10
  containers:
    - name: topic
      image: pubsub:0.6.0
      imagePullPolicy: IfNotPresent
      command: [/pubsub]
      args:
        - topic
        - describe
        - pubsub-test-topic
        - --brokers
        - http://pubsub-broker-0.pubsub-broker.pubsub.svc.cluster.local:8080
      env:
        - name: PUBSUB_CLUSTER_SECRET
          value: ""
          valueFrom: {secretKeyRef: {name: cluster, key: cluster-secret}}
      resources:
        requests: {cpu: 10m, memory: 16Mi}
        limits: {memory: 64Mi}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
---
# Source: pubsub/templates/tests/publish-consume.yaml
apiVersion: v1
kind: Pod
metadata:
  name: pubsub-test-publish
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: test
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-weight: "3"
spec:
  restartPolicy: OnFailure
  # It is tried again until then.
  activeDeadlineSeconds: 120
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  dnsConfig:
    options: [{name: ndots, value: "1"}, {name: timeout, value: "1"}, {name: attempts, value: "3"}]
  tolerations:
    - effect: NoExecute
      key: node.kubernetes.io/not-ready
      operator: Exists
      tolerationSeconds: 10
    - effect: NoExecute
      key: node.kubernetes.io/unreachable
      operator: Exists
      tolerationSeconds: 10
  containers:
    - name: publish
      image: pubsub:0.6.0
      imagePullPolicy: IfNotPresent
      command: [/pubsub]
      args:
        - publish
        - pubsub-test-topic
        - --file
        - /test/records
        - --brokers
        - http://pubsub-broker-0.pubsub-broker.pubsub.svc.cluster.local:8080
      env:
        - name: PUBSUB_CLUSTER_SECRET
          value: ""
          valueFrom: {secretKeyRef: {name: cluster, key: cluster-secret}}
      resources:
        requests: {cpu: 10m, memory: 16Mi}
        limits: {memory: 64Mi}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: records, mountPath: /test}
  volumes:
    - name: records
      configMap: {name: pubsub-test-publish}
---
# Source: pubsub/templates/tests/publish-consume.yaml
apiVersion: v1
kind: Pod
metadata:
  name: pubsub-test-consume
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: test
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-weight: "4"
spec:
  restartPolicy: OnFailure
  # It is tried again until then.
  activeDeadlineSeconds: 120
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  dnsConfig:
    options: [{name: ndots, value: "1"}, {name: timeout, value: "1"}, {name: attempts, value: "3"}]
  tolerations:
    - effect: NoExecute
      key: node.kubernetes.io/not-ready
      operator: Exists
      tolerationSeconds: 10
    - effect: NoExecute
      key: node.kubernetes.io/unreachable
      operator: Exists
      tolerationSeconds: 10
  containers:
    - name: consume
      image: pubsub:0.6.0
      imagePullPolicy: IfNotPresent
      command: [/pubsub]
      args:
        - subscribe
        - pubsub-test-topic
        - --from
        - earliest
        - --max
        - "3"
        - --no-commit
        - --brokers
        - http://pubsub-broker-2.pubsub-broker.pubsub.svc.cluster.local:8080
      env:
        - name: PUBSUB_CLUSTER_SECRET
          value: ""
          valueFrom: {secretKeyRef: {name: cluster, key: cluster-secret}}
      resources:
        requests: {cpu: 10m, memory: 16Mi}
        limits: {memory: 64Mi}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
---
# Source: pubsub/templates/tests/publish-consume.yaml
apiVersion: v1
kind: Pod
metadata:
  name: pubsub-test-check
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: test
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
    helm.sh/hook-weight: "5"
spec:
  restartPolicy: OnFailure
  # It is tried again until then.
  activeDeadlineSeconds: 120
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  dnsConfig:
    options: [{name: ndots, value: "1"}, {name: timeout, value: "1"}, {name: attempts, value: "3"}]
  tolerations:
    - effect: NoExecute
      key: node.kubernetes.io/not-ready
      operator: Exists
      tolerationSeconds: 10
    - effect: NoExecute
      key: node.kubernetes.io/unreachable
      operator: Exists
      tolerationSeconds: 10
  containers:
    - name: check
      image: pubsub:0.6.0
      imagePullPolicy: IfNotPresent
      command: [/pubsub]
      args:
        - check
        - pubsub-test-topic
        - --brokers
        - http://pubsub-broker-2.pubsub-broker.pubsub.svc.cluster.local:8080
      env:
        - name: PUBSUB_CLUSTER_SECRET
          value: ""
          valueFrom: {secretKeyRef: {name: cluster, key: cluster-secret}}
      resources:
        requests: {cpu: 10m, memory: 16Mi}
        limits: {memory: 64Mi}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
---
# Source: pubsub/templates/tests/publish-consume.yaml
apiVersion: pubsub.dev/v1alpha1
kind: Topic
metadata:
  name: pubsub-test-topic
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: test
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  partitions: 1
  deletionPolicy: Delete
