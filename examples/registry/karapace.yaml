# A schema registry that keeps its schemas in Pubsub. See docs/guides/values.md.
# The release needs `kafka.enabled=true`. With authentication, add the SASL settings of a token that may manage the topic
# `_schemas` and the group `karapace`.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: karapace
spec:
  replicas: 1
  selector:
    matchLabels: {app: karapace}
  template:
    metadata:
      labels: {app: karapace}
    spec:
      automountServiceAccountToken: false
      # Karapace would read the Service's variables, such as KARAPACE_PORT, as its settings.
      enableServiceLinks: false
      containers:
        - name: karapace
          # Replace the tag with that of a release, 5.0 or later.
          image: ghcr.io/aiven-open/karapace:latest
          command: [python3, -m, karapace]
          env:
            - {name: KARAPACE_KARAPACE_REGISTRY, value: "true"}
            - {name: KARAPACE_BOOTSTRAP_URI, value: "pubsub:9092"}
            - {name: KARAPACE_TOPIC_NAME, value: _schemas}
            - {name: KARAPACE_REPLICATION_FACTOR, value: "3"}
            - {name: KARAPACE_GROUP_ID, value: karapace}
            - {name: KARAPACE_HOST, value: 0.0.0.0}
            - {name: KARAPACE_PORT, value: "8081"}
            - name: KARAPACE_ADVERTISED_HOSTNAME
              valueFrom:
                fieldRef: {fieldPath: status.podIP}
          readinessProbe:
            httpGet: {path: /_health, port: 8081}
---
apiVersion: v1
kind: Service
metadata:
  name: karapace
spec:
  selector: {app: karapace}
  ports:
    - {name: http, port: 8081}
