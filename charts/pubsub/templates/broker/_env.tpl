{{/* The variables that the chart sets in the broker container. */}}
{{- define "pubsub.brokerEnv" -}}
{{- $self := include "pubsub.podUrl" (dict "root" . "pod" "$(BROKER_NAME)") -}}
# The id is the ordinal at the end of the name, plus one. The number of brokers is not in here: scaling restarts nobody.
- name: BROKER_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- {name: BROKER_HTTP_HOST, value: {{ .Values.listenAddress | quote }}}
- {name: BROKER_HTTP_PORT, value: "8080"}
- {name: PUBSUB_PROBE_PORT, value: "8090"}
# For the command line: `kubectl exec … -- /pubsub topic list`.
- {name: BROKER_API, value: "http://{{ include "pubsub.loopback" . }}:8080"}
- {name: BROKER_API_BASE, value: {{ $self | quote }}}
- {name: ELECTION_HOST, value: {{ .Values.listenAddress | quote }}}
- {name: ELECTION_PORT, value: "5000"}
{{- if not (include "pubsub.ownZone" .) }}
# The node's zone, where Kubernetes (1.35 or newer) tells the pod. Copies of a partition are spread over zones.
- name: PUBSUB_ZONE
  valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
{{- end }}
# Brokers warn when voters share a node.
- name: PUBSUB_NODE
  valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
- {name: PEER_BASE, value: {{ $self | replace ":8080" ":5000" | quote }}}
- {name: DISCOVERY_URL, value: {{ include "pubsub.discoveryUrl" . | quote }}}
# Not the volume's root, which may hold a lost+found; and a directory can be moved aside within its volume.
- {name: PUBSUB_DATA_DIR, value: /data/broker}
{{- $hasTmpDir := false }}
{{- range .Values.broker.extraEnv }}{{ if eq .name "SQLITE_TMPDIR" }}{{ $hasTmpDir = true }}{{ end }}{{ end }}
{{- if not $hasTmpDir }}
# For large queries of `pubsub inspect`. An emptyDir would stop `kubectl drain`.
- {name: SQLITE_TMPDIR, value: /data}
{{- end }}
- {name: PUBSUB_LOG, value: {{ .Values.broker.log | quote }}}
- {name: PUBSUB_TIMEOUT_SCALE, value: {{ int .Values.broker.timeoutScale | quote }}}
{{- if not (kindIs "invalid" .Values.broker.minFreeBytes) }}
- {name: PUBSUB_MIN_FREE_BYTES, value: {{ int64 .Values.broker.minFreeBytes | quote }}}
{{- end }}
{{- with .Values.broker.groupExpiry }}
- {name: PUBSUB_GROUP_EXPIRY, value: {{ quote . }}}
{{- end }}
{{- with .Values.broker.transactionMaxTimeout }}
- {name: PUBSUB_TRANSACTION_MAX_TIMEOUT, value: {{ quote . }}}
{{- end }}
{{- with .Values.broker.transactionalIdExpiry }}
- {name: PUBSUB_TRANSACTIONAL_ID_EXPIRY, value: {{ quote . }}}
{{- end }}
{{- if not (kindIs "invalid" .Values.broker.metricsMaxPartitions) }}
- {name: PUBSUB_METRICS_MAX_PARTITIONS, value: {{ int64 .Values.broker.metricsMaxPartitions | quote }}}
{{- end }}
{{- $balance := kindIs "invalid" .Values.broker.balance | ternary "auto" (toString .Values.broker.balance) }}
- {name: PUBSUB_BALANCE, value: {{ get (dict "true" "on" "false" "off") $balance | default $balance | quote }}}
{{- if .Values.broker.zoneFromNode }}
- {name: PUBSUB_ZONE_FILE, value: /data/zone}
{{- end }}
{{- if .Values.broker.vacuum }}
- {name: PUBSUB_VACUUM, value: "true"}
{{- end }}
{{- with .Values.broker.maxStreams }}
- {name: PUBSUB_MAX_STREAMS, value: {{ int64 . | quote }}}
{{- end }}
{{- with .Values.broker.corsOrigins }}
- {name: PUBSUB_CORS_ORIGINS, value: {{ join "," . | quote }}}
{{- end }}
{{- if ne (include "pubsub.authMode" .) "off" }}
- {name: PUBSUB_AUTH, value: {{ include "pubsub.authMode" . | quote }}}
- {name: PUBSUB_ADMINS, value: {{ join "," (kindIs "invalid" .Values.auth.admins | ternary (list (printf "%s/*" .Release.Namespace)) .Values.auth.admins) | quote }}}
- {name: PUBSUB_AUDIENCE, value: {{ printf "%s.%s" (include "pubsub.fullname" .) .Release.Namespace | quote }}}
{{- with .Values.auth.serviceAccountAudiences }}
- {name: PUBSUB_ACCOUNT_AUDIENCES, value: {{ join "," . | quote }}}
{{- end }}
{{- with .Values.auth.serviceAccountIssuers }}
- {name: PUBSUB_ACCOUNT_ISSUERS, value: {{ join "," . | quote }}}
{{- end }}
{{- if .Values.auth.oidc }}
- {name: PUBSUB_OIDC_ISSUERS, value: {{ include "pubsub.oidcIssuers" . | quote }}}
{{- end }}
{{- end }}
{{- if .Values.tls.enabled }}
- {name: PUBSUB_TLS_DIR, value: /tls}
{{- end }}
{{- if .Values.tls.clientCaSecret }}
{{- if not .Values.tls.enabled }}{{ fail "tls.clientCaSecret needs tls.enabled=true" }}{{ end }}
- {name: PUBSUB_TLS_CLIENT_CA_FILE, value: /client-ca/ca.crt}
{{- end }}
{{- if .Values.kafka.enabled }}
- {name: PUBSUB_KAFKA_PORT, value: "9092"}
{{- end }}
{{- if .Values.kafka.fetchFromZone }}
- {name: PUBSUB_KAFKA_FETCH_FROM_ZONE, value: "true"}
{{- end }}
{{- if .Values.kafka.autoCreateTopics }}
- {name: PUBSUB_KAFKA_AUTO_CREATE_TOPICS, value: "true"}
{{- end }}
{{- if gt (int .Values.kafka.numPartitions) 1 }}
- {name: PUBSUB_KAFKA_NUM_PARTITIONS, value: {{ int .Values.kafka.numPartitions | quote }}}
{{- end }}
{{- if .Values.kafka.outside.enabled }}
- {name: PUBSUB_KAFKA_OUTSIDE_PORT, value: "9095"}
{{- with .Values.kafka.outside.address }}
- {name: PUBSUB_KAFKA_OUTSIDE_ADVERTISED, value: {{ . | quote }}}
{{- end }}
{{- end }}
{{- if .Values.sqs.enabled }}
- {name: PUBSUB_SQS, value: "true"}
- name: PUBSUB_SQS_SECRET
  valueFrom: {secretKeyRef: {name: {{ include "pubsub.sqsSecret" . }}, key: sqs-secret}}
- name: PUBSUB_SQS_SECRET_OTHER
  valueFrom: {secretKeyRef: {name: {{ include "pubsub.sqsSecret" . }}, key: sqs-secret-other, optional: true}}
{{- end }}
{{ include "pubsub.secretsEnv" . }}
{{- with .Values.encryption.existingSecret }}
- name: PUBSUB_STORAGE_KEY
  valueFrom: {secretKeyRef: {name: {{ . }}, key: storage-key}}
- name: PUBSUB_STORAGE_KEYS_OLD
  valueFrom: {secretKeyRef: {name: {{ . }}, key: storage-keys-old, optional: true}}
{{- end }}
{{- if not (include "pubsub.hasKeys" .) }}
# The operator writes this Secret if a later revision turns on encryption. After a rollback, its records stay readable.
- name: PUBSUB_STORAGE_KEYS_OLD
  valueFrom: {secretKeyRef: {name: {{ include "pubsub.broker" . }}-rollback-keys, key: storage-keys-old, optional: true}}
{{- end }}
{{- end -}}

{{/* Whether the values supply a current or an old storage key; empty if not. */}}
{{- define "pubsub.hasKeys" -}}
{{- if .Values.encryption.existingSecret -}}true{{- end -}}
{{- range .Values.broker.extraEnv -}}{{- if hasPrefix "PUBSUB_STORAGE_KEY" .name -}}true{{- end -}}{{- end -}}
{{- end -}}

{{/* Whether broker.extraEnv supplies the zone, as it must where Kubernetes does not label pods with it; empty if not. */}}
{{- define "pubsub.ownZone" -}}
{{- range .Values.broker.extraEnv -}}{{- if eq .name "PUBSUB_ZONE" -}}true{{- end -}}{{- end -}}
{{- end -}}
