---
# Source: pubsub/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: events-broker
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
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
    - ports: [{port: 8080}, {port: 8090}, {port: 9092}, {port: 9095}]
      from:
        # Brokers pass requests on, the operator manages topics, and tests do as clients do.
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: pubsub
              app.kubernetes.io/instance: pubsub
              app.kubernetes.io/component: broker
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: pubsub
              app.kubernetes.io/instance: pubsub
              app.kubernetes.io/component: operator
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: pubsub
              app.kubernetes.io/instance: pubsub
              app.kubernetes.io/component: test
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: team-a
    - ports: [{port: 8090}]
      from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
---
# Source: pubsub/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: events-discovery
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: discovery
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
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
    - ports: [{port: 8090}]
      from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
---
# Source: pubsub/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: events-operator
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: pubsub
      app.kubernetes.io/instance: pubsub
      app.kubernetes.io/component: operator
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 8090}]
      from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
---
# Source: pubsub/templates/broker/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: events-broker
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
  annotations:
    example.com/role: broker
automountServiceAccountToken: false
---
# Source: pubsub/templates/discovery/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: events-discovery
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: discovery
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
automountServiceAccountToken: false
---
# Source: pubsub/templates/operator/rbac.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: events-operator
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
---
# Source: pubsub/templates/broker/managed.yaml
# Tells the operator whether it manages the brokers' StatefulSet. It exists in both modes and is applied before the StatefulSet,
# so that the operator has stopped writing when Helm or kubectl takes the StatefulSet back.
apiVersion: v1
kind: ConfigMap
metadata:
  name: events-broker
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
data:
  managed: "false"
---
# Source: pubsub/templates/monitoring/dashboard.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: events-dashboard
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    grafana_dashboard: "1"
    helm.sh/chart: pubsub-0.6.0
    team: streaming
data:
  pubsub.json: |
    {
      "uid": "pubsub",
      "title": "Pubsub",
      "tags": [
        "pubsub"
      ],
      "schemaVersion": 39,
      "editable": true,
      "refresh": "30s",
      "time": {
        "from": "now-1h",
        "to": "now"
      },
      "templating": {
        "list": [
          {
            "name": "datasource",
            "type": "datasource",
            "query": "prometheus",
            "label": "Data source"
          },
          {
            "name": "namespace",
            "type": "query",
            "label": "Namespace",
            "datasource": {
              "type": "prometheus",
              "uid": "${datasource}"
            },
            "query": "label_values(pubsub_registered, namespace)",
            "refresh": 2
          }
        ]
      },
      "panels": [
        {
          "id": 1,
          "type": "stat",
          "title": "Controller",
          "description": "Exactly one broker is controller.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "sum(pubsub_is_controller{namespace=\"$namespace\", job=~\".*-broker\"})",
              "legendFormat": "controllers"
            }
          ],
          "gridPos": {
            "w": 4,
            "h": 4,
            "x": 0,
            "y": 0
          }
        },
        {
          "id": 2,
          "type": "stat",
          "title": "Brokers registered",
          "description": "Brokers that the cluster considers alive.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "sum(pubsub_registered{namespace=\"$namespace\", job=~\".*-broker\"})",
              "legendFormat": "registered"
            }
          ],
          "gridPos": {
            "w": 4,
            "h": 4,
            "x": 4,
            "y": 0
          }
        },
        {
          "id": 3,
          "type": "stat",
          "title": "Partitions below min ISR",
          "description": "These partitions reject publishes with acks=all.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "sum(pubsub_partitions_below_min_isr{namespace=\"$namespace\", job=~\".*-broker\"})",
              "legendFormat": "partitions"
            }
          ],
          "gridPos": {
            "w": 4,
            "h": 4,
            "x": 8,
            "y": 0
          }
        },
        {
          "id": 4,
          "type": "stat",
          "title": "Invariant violations",
          "description": "Investigate any value above zero.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "sum(pubsub_alarms_total{namespace=\"$namespace\", job=~\".*-broker\"}) or vector(0)",
              "legendFormat": "alarms"
            }
          ],
          "gridPos": {
            "w": 4,
            "h": 4,
            "x": 12,
            "y": 0
          }
        },
        {
          "id": 5,
          "type": "stat",
          "title": "Controller epoch",
          "description": "A rising epoch means repeated elections.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "max(pubsub_controller_epoch{namespace=\"$namespace\", job=~\".*-broker\"})",
              "legendFormat": "epoch"
            }
          ],
          "gridPos": {
            "w": 4,
            "h": 4,
            "x": 16,
            "y": 0
          }
        },
        {
          "id": 6,
          "type": "stat",
          "title": "Lowest free disk space",
          "description": "Publishes are rejected below a threshold.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "bytes",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "min(pubsub_store_free_bytes{namespace=\"$namespace\", job=~\".*-broker\"})",
              "legendFormat": "free"
            }
          ],
          "gridPos": {
            "w": 4,
            "h": 4,
            "x": 20,
            "y": 0
          }
        },
        {
          "id": 7,
          "type": "timeseries",
          "title": "Records published",
          "description": "Records acknowledged, by leader.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "cps",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "sum by (pod) (rate(pubsub_records_published_total{namespace=\"$namespace\", job=~\".*-broker\"}[$__rate_interval]))",
              "legendFormat": "{{pod}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 4
          }
        },
        {
          "id": 8,
          "type": "timeseries",
          "title": "Records read",
          "description": "Records read for consumers, by the broker that served them.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "cps",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "sum by (pod) (rate(pubsub_records_read_total{namespace=\"$namespace\", job=~\".*-broker\"}[$__rate_interval]))",
              "legendFormat": "{{pod}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 4
          }
        },
        {
          "id": 9,
          "type": "timeseries",
          "title": "Publish latency",
          "description": "From append to acknowledgement by all in-sync replicas.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "s",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "histogram_quantile(0.5, sum by (le) (rate(pubsub_publish_seconds_bucket{namespace=\"$namespace\", job=~\".*-broker\"}[$__rate_interval])))",
              "legendFormat": "half"
            },
            {
              "refId": "B",
              "expr": "histogram_quantile(0.99, sum by (le) (rate(pubsub_publish_seconds_bucket{namespace=\"$namespace\", job=~\".*-broker\"}[$__rate_interval])))",
              "legendFormat": "99 %"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 4
          }
        },
        {
          "id": 10,
          "type": "timeseries",
          "title": "Batches by outcome",
          "description": "Outcomes of batches submitted to a leader.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "cps",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "sum by (outcome) (rate(pubsub_publish_batches_total{namespace=\"$namespace\", job=~\".*-broker\"}[$__rate_interval]))",
              "legendFormat": "{{outcome}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 12
          }
        },
        {
          "id": 11,
          "type": "timeseries",
          "title": "Not yet committed",
          "description": "Records waiting for a replica. A persistent gap means that a follower is behind.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "max by (topic, partition) (pubsub_log_end{namespace=\"$namespace\", job=~\".*-broker\"} - pubsub_high_watermark)",
              "legendFormat": "{{topic}}/{{partition}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 12
          }
        },
        {
          "id": 12,
          "type": "timeseries",
          "title": "In-sync replicas",
          "description": "Per partition.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "min by (topic, partition) (pubsub_isr_size{namespace=\"$namespace\", job=~\".*-broker\"})",
              "legendFormat": "{{topic}}/{{partition}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 12
          }
        },
        {
          "id": 13,
          "type": "timeseries",
          "title": "Partitions led",
          "description": "Leaders per broker.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "sum by (pod) (pubsub_partitions_led{namespace=\"$namespace\", job=~\".*-broker\"})",
              "legendFormat": "{{pod}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 20
          }
        },
        {
          "id": 14,
          "type": "timeseries",
          "title": "Replicas held",
          "description": "Replicas per broker.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "sum by (pod) (pubsub_partitions_held{namespace=\"$namespace\", job=~\".*-broker\"})",
              "legendFormat": "{{pod}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 20
          }
        },
        {
          "id": 15,
          "type": "timeseries",
          "title": "Replication",
          "description": "Bytes sent to followers.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "Bps",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "sum by (pod) (rate(pubsub_pushed_bytes_total{namespace=\"$namespace\", job=~\".*-broker\"}[$__rate_interval]))",
              "legendFormat": "{{pod}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 20
          }
        },
        {
          "id": 16,
          "type": "timeseries",
          "title": "Failed replication requests",
          "description": "A broker that is down or overloaded shows here first.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "cps",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "sum by (pod) (rate(pubsub_pushes_failed_total{namespace=\"$namespace\", job=~\".*-broker\"}[$__rate_interval]))",
              "legendFormat": "{{pod}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 28
          }
        },
        {
          "id": 17,
          "type": "timeseries",
          "title": "Free disk space",
          "description": "Free bytes.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "bytes",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "min by (pod) (pubsub_store_free_bytes{namespace=\"$namespace\", job=~\".*-broker\"})",
              "legendFormat": "{{pod}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 28
          }
        },
        {
          "id": 18,
          "type": "timeseries",
          "title": "Write-ahead log",
          "description": "Stays small unless another program holds a long read on the database.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "bytes",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "max by (pod) (pubsub_store_wal_bytes{namespace=\"$namespace\", job=~\".*-broker\"})",
              "legendFormat": "{{pod}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 28
          }
        },
        {
          "id": 19,
          "type": "timeseries",
          "title": "Commits",
          "description": "Transactions synced.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "cps",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "sum by (pod) (rate(pubsub_store_commits{namespace=\"$namespace\", job=~\".*-broker\"}[$__rate_interval]))",
              "legendFormat": "{{pod}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 36
          }
        },
        {
          "id": 20,
          "type": "timeseries",
          "title": "Requests",
          "description": "By status.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "reqps",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "sum by (status) (rate(pubsub_http_requests_total{namespace=\"$namespace\", job=~\".*-broker\"}[$__rate_interval]))",
              "legendFormat": "{{status}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 36
          }
        },
        {
          "id": 21,
          "type": "timeseries",
          "title": "Partitions held by consumers",
          "description": "Pairs of topic and group that have a consumer.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "sum(pubsub_group_leases{namespace=\"$namespace\", job=~\".*-broker\"})",
              "legendFormat": "leases"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 36
          }
        },
        {
          "id": 22,
          "type": "timeseries",
          "title": "Gossip",
          "description": "Broker states according to gossip. Only a hint.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "max by (state) (pubsub_gossip_members{namespace=\"$namespace\", job=~\".*-broker\"})",
              "legendFormat": "{{state}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 44
          }
        },
        {
          "id": 23,
          "type": "timeseries",
          "title": "Known to discovery",
          "description": "Known brokers, by whether they registered recently.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "sum by (state) (pubsub_discovery_brokers{namespace=\"$namespace\"})",
              "legendFormat": "{{state}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 44
          }
        },
        {
          "id": 24,
          "type": "timeseries",
          "title": "Registrations",
          "description": "Registrations with the discovery service.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "cps",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "sum by (outcome) (rate(pubsub_discovery_registrations_total{namespace=\"$namespace\"}[$__rate_interval]))",
              "legendFormat": "{{outcome}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 44
          }
        },
        {
          "id": 25,
          "type": "timeseries",
          "title": "Topic objects",
          "description": "By Ready condition, and topics that no object owns.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "none",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "max by (ready) (pubsub_operator_topics{namespace=\"$namespace\"})",
              "legendFormat": "{{ready}}"
            },
            {
              "refId": "B",
              "expr": "max(pubsub_operator_topics_unmanaged{namespace=\"$namespace\"})",
              "legendFormat": "owned by no object"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 52
          }
        },
        {
          "id": 26,
          "type": "timeseries",
          "title": "Operator",
          "description": "Topic reconciliations, by outcome.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "cps",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "sum by (outcome) (rate(pubsub_operator_reconciles_total{namespace=\"$namespace\"}[$__rate_interval]))",
              "legendFormat": "{{outcome}}"
            },
            {
              "refId": "B",
              "expr": "sum by (source) (rate(pubsub_operator_errors_total{namespace=\"$namespace\"}[$__rate_interval]))",
              "legendFormat": "error of {{source}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 52
          }
        },
        {
          "id": 27,
          "type": "timeseries",
          "title": "Tenants: share of quota",
          "description": "Usage of each quota that is set.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "percentunit",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "max by (tenant, quota) (pubsub_tenant_usage{namespace=\"$namespace\", job=~\".*-broker\"} / (pubsub_tenant_quota{namespace=\"$namespace\", job=~\".*-broker\"} > 0))",
              "legendFormat": "{{tenant}} {{quota}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 60
          }
        },
        {
          "id": 28,
          "type": "timeseries",
          "title": "Tenants: throttled",
          "description": "Requests and connections that a quota delayed or rejected.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "cps",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "sum by (tenant, quota) (rate(pubsub_tenant_throttled_total{namespace=\"$namespace\", job=~\".*-broker\"}[$__rate_interval]))",
              "legendFormat": "{{tenant}} {{quota}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 60
          }
        },
        {
          "id": 29,
          "type": "timeseries",
          "title": "Tenants: stored",
          "description": "Bytes of all replicas of each tenant's topics.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "bytes",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "max by (tenant) (pubsub_tenant_usage{namespace=\"$namespace\", job=~\".*-broker\", quota=\"stored_bytes\"})",
              "legendFormat": "{{tenant}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 60
          }
        },
        {
          "id": 30,
          "type": "timeseries",
          "title": "Tenants: published",
          "description": "Bytes per second, in the whole cluster.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "Bps",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "max by (tenant) (pubsub_tenant_usage{namespace=\"$namespace\", job=~\".*-broker\", quota=\"publish_bytes_per_second\"})",
              "legendFormat": "{{tenant}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 68
          }
        },
        {
          "id": 31,
          "type": "timeseries",
          "title": "Tenants: read",
          "description": "Bytes per second, in the whole cluster.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "Bps",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "max by (tenant) (pubsub_tenant_usage{namespace=\"$namespace\", job=~\".*-broker\", quota=\"read_bytes_per_second\"})",
              "legendFormat": "{{tenant}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 68
          }
        },
        {
          "id": 32,
          "type": "timeseries",
          "title": "Tenants: connections",
          "description": "Open connections, in the whole cluster.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "max by (tenant) (pubsub_tenant_usage{namespace=\"$namespace\", job=~\".*-broker\", quota=\"connections\"})",
              "legendFormat": "{{tenant}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 68
          }
        },
        {
          "id": 33,
          "type": "timeseries",
          "title": "Mirrors: snapshot age",
          "description": "Time since the last complete snapshot. A forced promotion can lose what happened since.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "s",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "min by (topic) (pubsub_mirror_snapshot_age_seconds{namespace=\"$namespace\", job=~\".*-broker\"})",
              "legendFormat": "{{topic}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 0,
            "y": 76
          }
        },
        {
          "id": 34,
          "type": "timeseries",
          "title": "Mirrors: lag",
          "description": "Offsets that were not copied yet at the last contact with the source.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "max by (topic) (pubsub_mirror_lag_records{namespace=\"$namespace\", job=~\".*-broker\"})",
              "legendFormat": "{{topic}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 8,
            "y": 76
          }
        },
        {
          "id": 35,
          "type": "timeseries",
          "title": "Mirrors: missed records",
          "description": "Offsets that the source deleted before they were copied.",
          "datasource": {
            "type": "prometheus",
            "uid": "${datasource}"
          },
          "fieldConfig": {
            "defaults": {
              "unit": "short",
              "min": 0
            },
            "overrides": []
          },
          "targets": [
            {
              "refId": "A",
              "expr": "max by (topic) (pubsub_mirror_expired_records_total{namespace=\"$namespace\", job=~\".*-broker\"})",
              "legendFormat": "{{topic}}"
            }
          ],
          "gridPos": {
            "w": 8,
            "h": 8,
            "x": 16,
            "y": 76
          }
        }
      ]
    }
---
# Source: pubsub/templates/operator/rbac.yaml
# A ClusterRole's name belongs to the whole cluster, so it carries the namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: pubsub-events-operator
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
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
  name: pubsub-events-operator
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: pubsub-events-operator
subjects:
  - kind: ServiceAccount
    name: events-operator
    namespace: "pubsub"
---
# Source: pubsub/templates/operator/rbac-brokers.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: events-operator-brokers
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
rules:
  # To revoke the tokens of deleted accounts.
  - apiGroups: [""]
    resources: [serviceaccounts]
    verbs: [list, watch]
  # To learn whether broker.managed is set.
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [events-broker]
    verbs: [get, list, watch]
  # To annotate the brokers' claims, so that Argo CD keeps them.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames:
      - data-events-broker-0
      - data-events-broker-1
      - data-events-broker-2
      - data-events-broker-3
      - data-events-broker-4
    verbs: [get, patch]
---
# Source: pubsub/templates/operator/rbac.yaml
# Only in its own namespace: the Lease, grants, and whether the brokers' StatefulSet is still there.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: events-operator-own
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
rules:
  # What does not exist yet can't be named, so that making it is one rule and changing it another.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [events-operator]
    verbs: [get, update]
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [events-broker]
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
  name: events-operator-brokers
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: events-operator-brokers
subjects:
  - kind: ServiceAccount
    name: events-operator
    namespace: "pubsub"
---
# Source: pubsub/templates/operator/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: events-operator-own
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: events-operator-own
subjects:
  - kind: ServiceAccount
    name: events-operator
    namespace: "pubsub"
---
# Source: pubsub/templates/broker/kafka.yaml
# For Kafka's clients that reach one address only: any broker answers for all.
apiVersion: v1
kind: Service
metadata:
  name: events-kafka
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: client
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
  annotations:
    example.com/internal: "true"
spec:
  type: NodePort
  selector:
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/component: broker
  ports:
    - name: kafka-outside
      port: 9095
      targetPort: kafka-outside
      appProtocol: "tcp"
      nodePort: 30095
---
# Source: pubsub/templates/broker/services.yaml
# Gives every broker a name that outlives its address. Brokers must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: events-broker
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/component: broker
  ports:
    - {name: http, port: 8080, targetPort: http, appProtocol: "tcp"}
    - {name: metrics, port: 8090, targetPort: metrics}
    - {name: peer, port: 5000, targetPort: peer}
    - {name: kafka, port: 9092, targetPort: kafka, appProtocol: "tcp"}
---
# Source: pubsub/templates/broker/services.yaml
# What clients use: any broker answers any request.
apiVersion: v1
kind: Service
metadata:
  name: events
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: client
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
  annotations:
    example.com/internal: "true"
spec:
  type: LoadBalancer
  loadBalancerSourceRanges:
    - 192.0.2.0/24
  selector:
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/component: broker
  ports:
    - {name: http, port: 80, targetPort: http, appProtocol: "tcp"}
    - {name: kafka, port: 9092, targetPort: kafka, appProtocol: "tcp"}
---
# Source: pubsub/templates/discovery/service.yaml
apiVersion: v1
kind: Service
metadata:
  name: events-discovery
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: discovery
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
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
# Source: pubsub/templates/operator/service.yaml
# For Prometheus alone.
apiVersion: v1
kind: Service
metadata:
  name: events-operator
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
spec:
  clusterIP: None
  selector:
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/component: operator
  ports:
    - {name: metrics, port: 8090, targetPort: metrics}
---
# Source: pubsub/templates/discovery/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: events-discovery
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: discovery
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
  annotations:
    # Read by later upgrades, which never lower it.
    pubsub.dev/founders: "5"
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
        team: streaming
    spec:
      serviceAccountName: events-discovery
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      dnsConfig:
        options: [{name: ndots, value: "1"}, {name: timeout, value: "1"}, {name: attempts, value: "3"}]
      nodeSelector:
        pool: brokers
      tolerations:
        - effect: NoSchedule
          key: brokers
          operator: Exists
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
          image: pubsub:0.2.0
          imagePullPolicy: Always
          command: [/pubsub-discovery]
          env:
            - {name: DISCOVERY_HOST, value: "::"}
            - {name: DISCOVERY_PORT, value: "9090"}
            - {name: DISCOVERY_METRICS_PORT, value: "8090"}
            # Told to brokers whose volume belongs to no cluster yet; all others know better.
            - {name: GENESIS_VOTERS, value: "1,2,3,4,5"}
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
  name: events-operator
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
spec:
  replicas: 1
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
        team: streaming
    spec:
      serviceAccountName: events-operator
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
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
          image: pubsub:0.2.0
          imagePullPolicy: Always
          command: [/pubsub-operator, run]
          env:
            # The pod's name becomes the holder of the Lease.
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: PUBSUB_LEASE, value: "events-operator"}
            - {name: PUBSUB_WATCH, value: "team-a,team-b"}
            - {name: PUBSUB_BROKERS, value: "http://events.pubsub.svc.example.internal:80"}
            - name: PUBSUB_CLUSTER_SECRET
              value: ""
              valueFrom: {secretKeyRef: {name: cluster, key: cluster-secret}}
            # Once it is gone the brokers are gone for good, and deleted Topics are let go.
            - {name: PUBSUB_STATEFULSET, value: "events-broker"}
            - {name: PUBSUB_DELETION_DEADLINE_SECONDS, value: "90"}
            - {name: OPERATOR_HOST, value: "::"}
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
  name: events-broker
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
spec:
  serviceName: events-broker
  replicas: 5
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
        team: streaming
        tier: data
      annotations:
        example.com/scrape: "true"
    spec:
      serviceAccountName: events-broker
      automountServiceAccountToken: false
      # Variables of Services would be taken for settings, e.g. DISCOVERY_PORT.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 90
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      dnsConfig:
        options: [{name: ndots, value: "1"}, {name: timeout, value: "1"}, {name: attempts, value: "3"}]
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: broker
              app.kubernetes.io/instance: pubsub
              app.kubernetes.io/name: pubsub
          maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: DoNotSchedule
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: disk
                operator: In
                values:
                - ssd
      nodeSelector:
        pool: brokers
      tolerations:
        - effect: NoSchedule
          key: brokers
          operator: Exists
      priorityClassName: system-cluster-critical
      containers:
        - name: broker
          image: pubsub:0.2.0
          imagePullPolicy: Always
          command: [/pubsub-broker]
          env:
            # The id is the ordinal at the end of the name, plus one. The number of brokers is not in here: scaling restarts nobody.
            - name: BROKER_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: BROKER_HTTP_HOST, value: "::"}
            - {name: BROKER_HTTP_PORT, value: "8080"}
            - {name: PUBSUB_PROBE_PORT, value: "8090"}
            # For the command line: `kubectl exec … -- /pubsub topic list`.
            - {name: BROKER_API, value: "http://[::1]:8080"}
            - {name: BROKER_API_BASE, value: "http://$(BROKER_NAME).events-broker.pubsub.svc.example.internal:8080"}
            - {name: ELECTION_HOST, value: "::"}
            - {name: ELECTION_PORT, value: "5000"}
            # The node's zone, where Kubernetes (1.35 or newer) tells the pod. Copies of a partition are spread over zones.
            - name: PUBSUB_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            # Brokers warn when voters share a node.
            - name: PUBSUB_NODE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - {name: PEER_BASE, value: "http://$(BROKER_NAME).events-broker.pubsub.svc.example.internal:5000"}
            - {name: DISCOVERY_URL, value: "http://events-discovery.pubsub.svc.example.internal:9090"}
            # Not the volume's root, which may hold a lost+found; and a directory can be moved aside within its volume.
            - {name: PUBSUB_DATA_DIR, value: /data/broker}
            # For large queries of `pubsub inspect`. An emptyDir would stop `kubectl drain`.
            - {name: SQLITE_TMPDIR, value: /data}
            - {name: PUBSUB_LOG, value: "pubsub_broker=debug,info"}
            - {name: PUBSUB_TIMEOUT_SCALE, value: "3"}
            - {name: PUBSUB_MIN_FREE_BYTES, value: "1073741824"}
            - {name: PUBSUB_GROUP_EXPIRY, value: "30d"}
            - {name: PUBSUB_TRANSACTION_MAX_TIMEOUT, value: "1h"}
            - {name: PUBSUB_TRANSACTIONAL_ID_EXPIRY, value: "3d"}
            - {name: PUBSUB_METRICS_MAX_PARTITIONS, value: "0"}
            - {name: PUBSUB_BALANCE, value: "auto"}
            - {name: PUBSUB_VACUUM, value: "true"}
            - {name: PUBSUB_MAX_STREAMS, value: "50000"}
            - {name: PUBSUB_CORS_ORIGINS, value: "https://a.example,https://b.example"}
            - {name: PUBSUB_AUTH, value: "auto"}
            - {name: PUBSUB_ADMINS, value: "pubsub/*"}
            - {name: PUBSUB_AUDIENCE, value: "events.pubsub"}
            - {name: PUBSUB_TLS_DIR, value: /tls}
            - {name: PUBSUB_TLS_CLIENT_CA_FILE, value: /client-ca/ca.crt}
            - {name: PUBSUB_KAFKA_PORT, value: "9092"}
            - {name: PUBSUB_KAFKA_FETCH_FROM_ZONE, value: "true"}
            - {name: PUBSUB_KAFKA_AUTO_CREATE_TOPICS, value: "true"}
            - {name: PUBSUB_KAFKA_NUM_PARTITIONS, value: "3"}
            - {name: PUBSUB_KAFKA_OUTSIDE_PORT, value: "9095"}
            - {name: PUBSUB_KAFKA_OUTSIDE_ADVERTISED, value: "kafka.example.com:30095"}
            - {name: PUBSUB_SQS, value: "true"}
            - name: PUBSUB_SQS_SECRET
              valueFrom: {secretKeyRef: {name: keys, key: sqs-secret}}
            - name: PUBSUB_SQS_SECRET_OTHER
              valueFrom: {secretKeyRef: {name: keys, key: sqs-secret-other, optional: true}}
            - name: PUBSUB_CLUSTER_SECRET
              value: ""
              valueFrom: {secretKeyRef: {name: cluster, key: cluster-secret}}
            - name: PUBSUB_CLUSTER_SECRET_OTHER
              valueFrom: {secretKeyRef: {name: cluster, key: cluster-secret-other, optional: true}}
            # The operator writes this Secret if a later revision turns on encryption. After a rollback, its records stay readable.
            - name: PUBSUB_STORAGE_KEYS_OLD
              valueFrom: {secretKeyRef: {name: events-broker-rollback-keys, key: storage-keys-old, optional: true}}
            - name: PUBSUB_PREEMPT
              value: "false"
          ports:
            - {name: http, containerPort: 8080}
            - {name: metrics, containerPort: 8090}
            - {name: peer, containerPort: 5000}
            - {name: kafka, containerPort: 9092}
            - {name: kafka-outside, containerPort: 9095}
          # Each probe asks about this process alone. A broker that others can't reach, or a cluster without a controller,
          # is not mended by restarting brokers.
          startupProbe:
            # Opening a large volume after a crash may take minutes; fifteen are given. Writing all of it anew may take hours.
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 5
            failureThreshold: 5760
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
                  - --broker=http://[::1]:8080
                  - --peer=http://[::1]:5000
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
            - {name: tls, mountPath: /tls, readOnly: true}
            - {name: client-ca, mountPath: /client-ca, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: events-tls}
        - name: client-ca
          secret: {secretName: "clients-ca", items: [{key: ca.crt, path: ca.crt}]}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        annotations:
          example.com/backup: "true"
      spec:
        accessModes: [ReadWriteOncePod]
        storageClassName: fast
        resources: {requests: {storage: 100Gi}}
---
# Source: pubsub/templates/broker/ingress.yaml
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: events
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: client
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
  annotations:
    example.com/buffering: "off"
spec:
  ingressClassName: "internal"
  tls:
    - secretName: "public"
      hosts:
        - pubsub.example.com
        - '*.pubsub.example.com'
  rules:
    - host: "pubsub.example.com"
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: events, port: {name: http}}
    - host: "*.pubsub.example.com"
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: events, port: {name: http}}
---
# Source: pubsub/templates/tls.yaml
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  name: events-tls
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
spec:
  secretName: events-tls
  dnsNames:
    - events
    - localhost
    - events.pubsub
    - events.pubsub.svc
    - events.pubsub.svc.example.internal
    - '*.events-broker.pubsub'
    - '*.events-broker.pubsub.svc'
    - '*.events-broker.pubsub.svc.example.internal'
    - pubsub.example.com
  privateKey: {rotationPolicy: Always}
  issuerRef:
    group: cert-manager.io
    kind: ClusterIssuer
    name: internal
---
# Source: pubsub/templates/monitoring/prometheusrule.yaml
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: events
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    release: prometheus
    team: streaming
spec:
  groups:
    - name: pubsub
      rules:
        - alert: PubsubInvariantBroken
          expr: 'max by (pod, invariant) (pubsub_alarms_total{namespace="pubsub", job="events-broker"}) > 0'
          for: 1m
          labels: {severity: critical, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: Broker {{ $labels.pod }} detected a violation of invariant {{ $labels.invariant }}
            description: This indicates a bug or diverged replicas. Preserve the volume for investigation.
            runbook: docs/operations/runbook.md#an-invariant-is-broken
        - alert: PubsubPartitionBelowMinIsr
          expr: 'max by (pod) (pubsub_partitions_below_min_isr{namespace="pubsub", job="events-broker"}) > 0'
          for: 1m
          labels: {severity: critical, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: Partitions led by {{ $labels.pod }} reject records
            description: They have fewer in-sync replicas than their minimum. Restart the brokers that hold the other replicas.
            runbook: docs/operations/runbook.md#publishes-fail
        - alert: PubsubPartitionWithoutLeader
          # The controller knows all partitions; the others may be behind it.
          expr: 'max(pubsub_partitions_without_leader{namespace="pubsub", job="events-broker"} and on (pod) pubsub_is_controller{namespace="pubsub", job="events-broker"} == 1) > 0'
          for: 1m
          labels: {severity: critical, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: Partitions have no leader
            description: All their in-sync replicas are down, so they cannot be written or read. Restart those brokers. GET /healthz/cluster on any broker lists the partitions.
            runbook: docs/operations/runbook.md#a-partition-has-no-leader
        - alert: PubsubNoController
          expr: '(sum(pubsub_is_controller{namespace="pubsub", job="events-broker"}) or vector(0)) < 1'
          for: 1m
          labels: {severity: critical, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: The cluster has no controller
            description: Failed leaders are not replaced and topics cannot be changed. More than half of the voters must be running and able to reach each other.
            runbook: docs/operations/runbook.md#no-controller-or-more-than-one
        - alert: PubsubSeveralControllers
          expr: 'sum(pubsub_is_controller{namespace="pubsub", job="events-broker"}) > 1'
          for: 2m
          labels: {severity: critical, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: More than one broker claims to be the controller
            description: Only the one with the highest epoch can make changes. Check the network between them.
            runbook: docs/operations/runbook.md#no-controller-or-more-than-one
        - alert: PubsubBrokerDown
          expr: 'up{namespace="pubsub", job="events-broker"} == 0'
          for: 2m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: Broker {{ $labels.pod }} is not responding
            description: Other brokers lead its partitions. Another failure may leave them without enough replicas.
            runbook: docs/operations/runbook.md#a-broker-is-missing
        - alert: PubsubBrokerMissing
          # A pod that is not there has no `up`. The controller knows whom it misses.
          expr: 'max(pubsub_brokers_down{namespace="pubsub", job="events-broker"} and on (pod) pubsub_is_controller{namespace="pubsub", job="events-broker"} == 1) > 0'
          for: 5m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: Brokers are missing
            description: Registered brokers have not returned. kubectl get pods and pubsub cluster status show which ones. Another failure may stop publishing.
            runbook: docs/operations/runbook.md#a-broker-is-missing
        - alert: PubsubBrokerFault
          expr: 'max by (broker, cause) (pubsub_broker_fault{namespace="pubsub", job="events-broker", cause!="link_down"} and on (pod) pubsub_is_controller{namespace="pubsub", job="events-broker"} == 1) > 0'
          for: 2m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: Broker {{ $labels.broker }} has the fault {{ $labels.cause }}
            description: The other brokers serve without it where they can. Its pod's ordinal is its id minus one.
            runbook: docs/operations/runbook.md#a-broker-is-slow-or-cut-off
        - alert: PubsubLinkDown
          expr: 'max by (broker, peer) (pubsub_broker_fault{namespace="pubsub", job="events-broker", cause="link_down"} and on (pod) pubsub_is_controller{namespace="pubsub", job="events-broker"} == 1) > 0'
          for: 2m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: The link between brokers {{ $labels.broker }} and {{ $labels.peer }} is down
            description: Check network policies and routes between their peer ports, in both directions.
            runbook: docs/operations/runbook.md#a-broker-is-slow-or-cut-off
        - alert: PubsubReplicaLostRecords
          expr: 'max by (broker) (pubsub_replica_losses_total{namespace="pubsub", job="events-broker"}) > 0'
          for: 1m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: The disk of broker {{ $labels.broker }} lost synced records
            description: They were copied again from another replica. The disk is failing, ignores syncs, or was restored from a snapshot.
            runbook: docs/operations/runbook.md#a-volume-is-lost-or-corrupt
        - alert: PubsubVolumeReplaced
          expr: 'max by (pod) (pubsub_quarantined_volumes{namespace="pubsub", job="events-broker"}) > 0'
          for: 1m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: Broker {{ $labels.pod }} replaced its corrupt data
            description: Check its disk, and delete the old files once the cluster is healthy.
            runbook: docs/operations/runbook.md#a-volume-is-lost-or-corrupt
        - alert: PubsubConnectionsRefused
          expr: 'max by (pod) (increase(pubsub_client_connections_refused_total{namespace="pubsub", job="events-broker"}[5m])) > 0'
          for: 1m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: Broker {{ $labels.pod }} refuses client connections
            description: It has reached its connection limit, which follows from its limit on open files.
            runbook: docs/operations/runbook.md#connections-are-refused
        - alert: PubsubVoteMissing
          expr: 'max(pubsub_brokers_without_vote{namespace="pubsub", job="events-broker"} and on (pod) pubsub_is_controller{namespace="pubsub", job="events-broker"} == 1) > 0'
          for: 5m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: A broker has not regained its vote
            description: Its volume was replaced or rolled back. Losing another voter may leave the cluster without a controller. GET /healthz/cluster names the broker.
            runbook: docs/operations/runbook.md#a-broker-has-no-vote
        - alert: PubsubVotersShareNode
          expr: 'max(pubsub_voters_sharing_node{namespace="pubsub", job="events-broker"}) > 0'
          for: 15m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: Voters run on the same node
            description: If that node fails, the cluster loses several voters at once. GET /healthz/cluster names the node and the brokers.
            runbook: docs/operations/runbook.md#voters-share-a-node
        - alert: PubsubCertificateExpiring
          expr: 'max by (certificate) (pubsub_certificate_expiring{namespace="pubsub", job="events-broker"}) > 0'
          for: 15m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: Certificate {{ $labels.certificate }} expires soon or is not valid
            description: Clients cannot connect, or users cannot log in, once it has expired. GET /healthz/cluster gives the date.
            runbook: docs/operations/runbook.md#a-certificate-expires
        - alert: PubsubBrokerNotRegistered
          expr: 'max by (pod) (pubsub_registered{namespace="pubsub", job="events-broker"}) < 1'
          for: 2m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: Broker {{ $labels.pod }} is not registered with the controller
            description: It is running, but cannot reach the controller. Its log shows what it is waiting for.
            runbook: docs/operations/runbook.md#a-broker-is-missing
        - alert: PubsubFollowerBehind
          # Measured on the leader, which alone exports pubsub_isr_size. A busy partition always has records in flight, so the gap
          # must also exceed what arrives in one second.
          expr: >-
            min_over_time(max by (topic, partition) (pubsub_log_end{namespace="pubsub", job="events-broker"} - pubsub_high_watermark and pubsub_isr_size)[5m:30s]) > 1000
            > max by (topic, partition) (deriv(pubsub_log_end{namespace="pubsub", job="events-broker"}[5m]) and pubsub_isr_size)
          for: 1m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: A follower of {{ $labels.topic }}/{{ $labels.partition }} has been lagging for five minutes
            description: Consumers cannot read new records until this follower has replicated them.
            runbook: docs/operations/runbook.md#a-follower-is-behind
        - alert: PubsubPublishesFail
          expr: 'sum(rate(pubsub_publish_batches_total{namespace="pubsub", job="events-broker", outcome!="acked"}[5m])) / sum(rate(pubsub_publish_batches_total{namespace="pubsub", job="events-broker"}[5m])) > 0.05'
          for: 5m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: More than 5 % of published batches are not acknowledged
            description: The outcome label of pubsub_publish_batches_total shows whether they were rejected or their result is unknown.
            runbook: docs/operations/runbook.md#publishes-fail
        - alert: PubsubGroupBehind
          # No less than a quarter of an hour before, and that for as long: consumers that catch up are left alone, and so are paused groups.
          expr: '(max by (group, topic) (pubsub_group_lag{namespace="pubsub", job="events-broker"}) >= max by (group, topic) (pubsub_group_lag{namespace="pubsub", job="events-broker"} offset 15m)) > 0 unless on (group, topic) pubsub_group_paused{namespace="pubsub", job="events-broker"} == 1'
          for: 15m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: Group {{ $labels.group }} is not catching up with {{ $labels.topic }}
            description: Records arrive faster than the group processes them, or it has no consumers. pubsub group describe shows the lag of each partition; pubsub group delete removes an unused group.
            runbook: docs/operations/runbook.md#a-group-does-not-catch-up
        - alert: PubsubDeadLettersPending
          # The range bridges the time in which a new coordinator counts them again.
          expr: 'max by (group, topic) (last_over_time(pubsub_group_pending_dead_letters{namespace="pubsub", job="events-broker"}[5m])) > 0'
          for: 15m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: Jobs of {{ $labels.topic }} have failed permanently in group {{ $labels.group }}
            description: They do not run again until someone redrives them. pubsub group dead-letters lists them with their reasons.
            runbook: docs/operations/runbook.md#dead-letters-are-pending
        - alert: PubsubTransactionStuck
          # The same offset as 15 minutes ago, by default the longest timeout of a transaction. Only the leader exports it, and only while one is open.
          expr: 'max by (topic, partition) (pubsub_last_stable_offset{namespace="pubsub", job="events-broker"}) == max by (topic, partition) (pubsub_last_stable_offset{namespace="pubsub", job="events-broker"} offset 15m)'
          for: 2m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: A transaction has blocked {{ $labels.topic }}/{{ $labels.partition }} for over 15 minutes
            description: Consumers of committed records cannot read past it. pubsub transaction list shows the transaction.
            runbook: docs/operations/runbook.md#a-transaction-is-stuck
        - alert: PubsubVolumeNearlyFull
          # Twice what publishes are refused at, so that there is time to enlarge it.
          expr: 'min by (pod) (pubsub_store_free_bytes{namespace="pubsub", job="events-broker"} - 2 * pubsub_store_free_bytes_min{namespace="pubsub", job="events-broker"}) < 0'
          for: 5m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: The volume of {{ $labels.pod }} is nearly full
            description: Publishes will be rejected when it is full. Set a retention on topics, or enlarge the volume.
            runbook: docs/operations/runbook.md#the-disk-is-full
        - alert: PubsubTenantStorageNearQuota
          # Every broker exports the usage of the whole cluster.
          expr: 'max by (tenant) (pubsub_tenant_usage{namespace="pubsub", job="events-broker", quota="stored_bytes"} / pubsub_tenant_quota{namespace="pubsub", job="events-broker", quota="stored_bytes"}) > 0.9'
          for: 10m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: Tenant {{ $labels.tenant }} has used more than 90 % of its storage quota
            description: Publishes to its topics will be rejected at the quota. Set a retention, delete topics, or raise the quota.
            runbook: docs/operations/runbook.md#a-tenant-is-near-its-storage-quota
        - alert: PubsubTenantNearQuota
          expr: 'max by (tenant, quota) (pubsub_tenant_usage{namespace="pubsub", job="events-broker", quota=~"partitions|groups|connections"} / pubsub_tenant_quota{namespace="pubsub", job="events-broker"}) > 0.9'
          for: 10m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: Tenant {{ $labels.tenant }} has used more than 90 % of its quota on {{ $labels.quota }}
            description: At the quota, the tenant cannot add any more. Remove unused ones, or raise the quota.
            runbook: docs/operations/runbook.md#a-tenant-is-near-another-quota
        - alert: PubsubPoolNearlyFull
          # The recommended pool_percent is 80, so the threshold is below that.
          # Idle producers and transactional ids are forgotten to make room, so their pools can be full in healthy use.
          expr: 'max by (pod, pool) (pubsub_pool_usage{namespace="pubsub", job="events-broker", pool!~"idempotent_producers|transactional_ids"} / pubsub_pool_limit{namespace="pubsub", job="events-broker"} or label_replace(pubsub_client_connections{namespace="pubsub", job="events-broker"} / pubsub_client_connections_max{namespace="pubsub", job="events-broker"}, "pool", "connections", "", "")) > 0.75'
          for: 10m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: The pool {{ $labels.pool }} on {{ $labels.pod }} is more than 75 % full
            description: All tenants share this pool. Requests that need more of it will be refused or slowed down.
            runbook: docs/operations/runbook.md#a-pool-is-nearly-full
        - alert: PubsubRebalanceWaiting
          expr: 'min(pubsub_rebalance_waiting{namespace="pubsub", job="events-broker"}) > 0'
          for: 1h
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: A rebalance has been waiting for an hour
            description: Replicas move only while the cluster is healthy. pubsub cluster rebalance --dry-run shows what it waits for.
            runbook: docs/operations/runbook.md#a-rebalance-is-waiting
        - alert: PubsubMirrorStale
          # The minimum ignores a broker that has old metadata.
          expr: 'min by (topic) (pubsub_mirror_snapshot_age_seconds{namespace="pubsub", job="events-broker"}) > 300'
          for: 1m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: Mirror {{ $labels.topic }} has had no complete snapshot for 5m
            description: A forced promotion could lose everything since the last one. pubsub mirror status shows why.
            runbook: docs/operations/runbook.md#a-mirror-is-stale
        - alert: PubsubMirrorMissedRecords
          expr: 'max by (topic) (increase(pubsub_mirror_expired_records_total{namespace="pubsub", job="events-broker"}[1h])) > 0'
          for: 1m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: The source of mirror {{ $labels.topic }} deleted records before they were copied
            description: The mirror lacks these records. Raise the source's retention, or find out why the mirror fell behind.
            runbook: docs/operations/runbook.md#a-mirror-missed-records
        - alert: PubsubOperatorIdle
          expr: '(max(pubsub_operator_leading{namespace="pubsub", job="events-operator"}) or vector(0)) < 1'
          for: 5m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: No operator holds the Lease
            description: Existing topics keep working, but changes to Topic objects are not applied.
            runbook: docs/operations/runbook.md#no-operator-is-active
        - alert: PubsubTopicNotReady
          expr: 'max(pubsub_operator_topics{namespace="pubsub", job="events-operator", ready!="True"}) > 0'
          for: 10m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: Topic objects are not ready
            description: kubectl get topics --all-namespaces shows which ones, and why.
            runbook: docs/operations/runbook.md#a-topic-is-not-ready
        - alert: PubsubScalingBlocked
          expr: 'max(pubsub_operator_scaling_blocked{namespace="pubsub", job="events-operator"}) > 0'
          for: 15m
          labels: {severity: warning, namespace: "pubsub", release: "pubsub"}
          annotations:
            summary: The operator cannot reach the wanted number of brokers or volume size
            description: kubectl describe configmap events-broker-status shows why.
            runbook: docs/operations/runbook.md#scaling-is-blocked
---
# Source: pubsub/templates/monitoring/servicemonitors.yaml
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: events-broker
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    release: prometheus
    team: streaming
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: pubsub
      app.kubernetes.io/instance: pubsub
      app.kubernetes.io/component: broker
  namespaceSelector:
    matchNames: ["pubsub"]
  endpoints:
    - port: metrics
      path: /metrics
      interval: 15s
---
# Source: pubsub/templates/monitoring/servicemonitors.yaml
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: events-discovery
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: discovery
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    release: prometheus
    team: streaming
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: pubsub
      app.kubernetes.io/instance: pubsub
      app.kubernetes.io/component: discovery
  namespaceSelector:
    matchNames: ["pubsub"]
  endpoints:
    - port: metrics
      path: /metrics
      interval: 15s
---
# Source: pubsub/templates/monitoring/servicemonitors.yaml
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: events-operator
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    release: prometheus
    team: streaming
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: pubsub
      app.kubernetes.io/instance: pubsub
      app.kubernetes.io/component: operator
  namespaceSelector:
    matchNames: ["pubsub"]
  endpoints:
    - port: metrics
      path: /metrics
      interval: 15s
---
# Source: pubsub/templates/operator/rbac.yaml
# A ClusterRoleBinding cannot name namespaces, so this policy confines the operator's writes to those that it watches.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: pubsub-events-operator
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - apiGroups: [pubsub.dev, events.k8s.io]
        apiVersions: ["*"]
        operations: [CREATE, UPDATE]
        resources: ["*/*"]
        scope: Namespaced
  matchConditions:
    - name: operator
      expression: request.userInfo.username == 'system:serviceaccount:pubsub:events-operator'
  validations:
    - expression: "request.namespace in [\"team-a\",\"team-b\",\"pubsub\"]"
      message: the Pubsub operator may write only in the namespaces of operator.watch
      reason: Forbidden
---
# Source: pubsub/templates/operator/rbac.yaml
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: pubsub-events-operator
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
spec:
  policyName: pubsub-events-operator
  validationActions: [Deny]
---
# Source: pubsub/templates/tests/publish-consume.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: events-test-publish
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: test
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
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
  name: events-test-topic
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: test
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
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
    seccompProfile: {type: RuntimeDefault}
  dnsConfig:
    options: [{name: ndots, value: "1"}, {name: timeout, value: "1"}, {name: attempts, value: "3"}]
  nodeSelector:
    pool: brokers
  tolerations:
    - effect: NoSchedule
      key: brokers
      operator: Exists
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
      image: pubsub:0.2.0
      imagePullPolicy: Always
      command: [/pubsub]
      args:
        - topic
        - create
        - events-test-topic
        - --brokers
        - http://events-broker-0.events-broker.pubsub.svc.example.internal:8080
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
  name: events-test-publish
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: test
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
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
    seccompProfile: {type: RuntimeDefault}
  dnsConfig:
    options: [{name: ndots, value: "1"}, {name: timeout, value: "1"}, {name: attempts, value: "3"}]
  nodeSelector:
    pool: brokers
  tolerations:
    - effect: NoSchedule
      key: brokers
      operator: Exists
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
      image: pubsub:0.2.0
      imagePullPolicy: Always
      command: [/pubsub]
      args:
        - publish
        - events-test-topic
        - --file
        - /test/records
        - --brokers
        - http://events-broker-0.events-broker.pubsub.svc.example.internal:8080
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
      configMap: {name: events-test-publish}
---
# Source: pubsub/templates/tests/publish-consume.yaml
apiVersion: v1
kind: Pod
metadata:
  name: events-test-consume
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: test
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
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
    seccompProfile: {type: RuntimeDefault}
  dnsConfig:
    options: [{name: ndots, value: "1"}, {name: timeout, value: "1"}, {name: attempts, value: "3"}]
  nodeSelector:
    pool: brokers
  tolerations:
    - effect: NoSchedule
      key: brokers
      operator: Exists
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
      image: pubsub:0.2.0
      imagePullPolicy: Always
      command: [/pubsub]
      args:
        - subscribe
        - events-test-topic
        - --from
        - earliest
        - --max
        - "3"
        - --no-commit
        - --brokers
        - http://events-broker-4.events-broker.pubsub.svc.example.internal:8080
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
  name: events-test-check
  namespace: "pubsub"
  labels:
    app.kubernetes.io/component: test
    app.kubernetes.io/instance: pubsub
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: pubsub
    app.kubernetes.io/part-of: pubsub
    app.kubernetes.io/version: 0.6.0
    helm.sh/chart: pubsub-0.6.0
    team: streaming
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
    seccompProfile: {type: RuntimeDefault}
  dnsConfig:
    options: [{name: ndots, value: "1"}, {name: timeout, value: "1"}, {name: attempts, value: "3"}]
  nodeSelector:
    pool: brokers
  tolerations:
    - effect: NoSchedule
      key: brokers
      operator: Exists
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
      image: pubsub:0.2.0
      imagePullPolicy: Always
      command: [/pubsub]
      args:
        - check
        - events-test-topic
        - --brokers
        - http://events-broker-4.events-broker.pubsub.svc.example.internal:8080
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
