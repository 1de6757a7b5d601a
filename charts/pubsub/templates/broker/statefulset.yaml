{{- include "pubsub.checks" . -}}
{{- $this := dict "root" . "component" "broker" "podLabels" .Values.broker.podLabels -}}
{{- $loopback := eq .Values.listenAddress "::" | ternary "[::1]" "127.0.0.1" -}}
{{- $hung := min 60 .Values.broker.terminationGracePeriodSeconds -}}
{{- $self := include "pubsub.podUrl" (dict "root" . "pod" "$(BROKER_NAME)") -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "pubsub.broker" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
spec:
  serviceName: {{ include "pubsub.broker" . }}
  replicas: {{ .Values.broker.replicaCount }}
  # A cluster that was down needs most of its brokers at once: started one after the other, the first would wait for ever.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.broker.minReadySeconds }}
  updateStrategy: {type: RollingUpdate}
  # Volumes are deleted by people, never by a change of numbers.
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {{- include "pubsub.selector" $this | nindent 6 }}
  template:
    metadata:
      labels: {{- include "pubsub.podLabels" $this | nindent 8 }}
      {{- with .Values.broker.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "pubsub.broker" . }}
      automountServiceAccountToken: false
      # Variables of Services would be taken for settings, e.g. DISCOVERY_PORT.
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.broker.terminationGracePeriodSeconds }}
      securityContext: {{- include "pubsub.podSecurityContext" . | nindent 8 }}
      {{- with include "pubsub.pullSecrets" . }}{{ trim . | nindent 6 }}{{ end }}
      {{- include "pubsub.dns" . | nindent 6 }}
      topologySpreadConstraints:
      {{- $placement := deepCopy .Values.broker }}
      {{- if kindIs "invalid" .Values.broker.topologySpreadConstraints }}
        # The scheduler ignores all soft constraints for a node that lacks the label of one, so zones are spread by anti-affinity.
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "pubsub.selector" $this | nindent 14 }}
        {{- $zones := dict "topologyKey" "topology.kubernetes.io/zone" "labelSelector" (dict "matchLabels" (include "pubsub.selector" $this | fromYaml)) }}
        {{- $apart := dict "preferredDuringSchedulingIgnoredDuringExecution" (list (dict "weight" 100 "podAffinityTerm" $zones)) }}
        {{- $affinity := $placement.affinity | default dict }}
        {{- $_ := set $placement "affinity" (set $affinity "podAntiAffinity" ($affinity.podAntiAffinity | default $apart)) }}
      {{- else }}
        {{- $selector := dict "labelSelector" (dict "matchLabels" (include "pubsub.selector" $this | fromYaml)) }}
        {{- range .Values.broker.topologySpreadConstraints }}
        - {{ toYaml (merge (deepCopy .) $selector) | nindent 10 | trim }}
        {{- else }} []
        {{- end }}
      {{- end }}
      {{- with include "pubsub.placement" $placement }}{{ trim . | nindent 6 }}{{ end }}
      containers:
        - name: broker
          image: {{ include "pubsub.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/pubsub-broker]
          env:
            # The id is the ordinal at the end of the name, plus one. The number of brokers is not in here: scaling restarts nobody.
            - name: BROKER_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: BROKER_HTTP_HOST, value: {{ .Values.listenAddress | quote }}}
            - {name: BROKER_HTTP_PORT, value: "8080"}
            - {name: PUBSUB_PROBE_PORT, value: "8090"}
            # For the command line: `kubectl exec … -- /pubsub topic list`.
            - {name: BROKER_API, value: "http://{{ $loopback }}:8080"}
            - {name: BROKER_API_BASE, value: {{ $self | quote }}}
            - {name: ELECTION_HOST, value: {{ .Values.listenAddress | quote }}}
            - {name: ELECTION_PORT, value: "5000"}
            # The node's zone, where Kubernetes (1.35 or newer) tells the pod. Copies of a partition are spread over zones.
            - name: PUBSUB_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            # Brokers warn when voters share a node.
            - name: PUBSUB_NODE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - {name: PEER_BASE, value: {{ $self | replace ":8080" ":5000" | quote }}}
            - {name: DISCOVERY_URL, value: {{ include "pubsub.discoveryUrl" . | quote }}}
            # Not the volume's root, which may hold a lost+found; and a directory can be moved aside within its volume.
            - {name: PUBSUB_DATA_DIR, value: /data/broker}
            - {name: PUBSUB_LOG, value: {{ .Values.broker.log | quote }}}
            - {name: PUBSUB_TIMEOUT_SCALE, value: {{ int .Values.broker.timeoutScale | quote }}}
            {{- if not (kindIs "invalid" .Values.broker.minFreeBytes) }}
            - {name: PUBSUB_MIN_FREE_BYTES, value: {{ int64 .Values.broker.minFreeBytes | quote }}}
            {{- end }}
            {{- with .Values.broker.groupExpiry }}
            - {name: PUBSUB_GROUP_EXPIRY, value: {{ quote . }}}
            {{- end }}
            {{- if not (kindIs "invalid" .Values.broker.metricsMaxPartitions) }}
            - {name: PUBSUB_METRICS_MAX_PARTITIONS, value: {{ int64 .Values.broker.metricsMaxPartitions | quote }}}
            {{- end }}
            {{- if .Values.broker.vacuum }}
            - {name: PUBSUB_VACUUM, value: "true"}
            {{- end }}
            {{- with .Values.broker.corsOrigins }}
            - {name: PUBSUB_CORS_ORIGINS, value: {{ join "," . | quote }}}
            {{- end }}
            {{- if ne (include "pubsub.authMode" .) "off" }}
            - {name: PUBSUB_AUTH, value: {{ include "pubsub.authMode" . | quote }}}
            - {name: PUBSUB_ADMINS, value: {{ join "," (kindIs "invalid" .Values.auth.admins | ternary (list (printf "%s/*" .Release.Namespace)) .Values.auth.admins) | quote }}}
            - {name: PUBSUB_AUDIENCE, value: {{ printf "%s.%s" (include "pubsub.fullname" .) .Release.Namespace | quote }}}
            {{- end }}
            {{- if (.Values.tls).enabled }}
            - {name: PUBSUB_TLS_DIR, value: /tls}
            {{- end }}
            {{- if (.Values.kafka).enabled }}
            - {name: PUBSUB_KAFKA_PORT, value: "9092"}
            {{- end }}
            {{- if (.Values.kafka).autoCreateTopics }}
            - {name: PUBSUB_KAFKA_AUTO_CREATE_TOPICS, value: "true"}
            {{- end }}
            {{- if ((.Values.kafka).outside).enabled }}
            - {name: PUBSUB_KAFKA_OUTSIDE_PORT, value: "9095"}
            {{- with .Values.kafka.outside.address }}
            - {name: PUBSUB_KAFKA_OUTSIDE_ADVERTISED, value: {{ . | quote }}}
            {{- end }}
            {{- end }}
            {{- include "pubsub.secretsEnv" . | nindent 12 }}
            {{- with .Values.encryption.existingSecret }}
            - name: PUBSUB_STORAGE_KEY
              valueFrom: {secretKeyRef: {name: {{ . }}, key: storage-key}}
            - name: PUBSUB_STORAGE_KEYS_OLD
              valueFrom: {secretKeyRef: {name: {{ . }}, key: storage-keys-old, optional: true}}
            {{- end }}
          ports:
            - {name: http, containerPort: 8080}
            - {name: metrics, containerPort: 8090}
            - {name: peer, containerPort: 5000}
            {{- if (.Values.kafka).enabled }}
            - {name: kafka, containerPort: 9092}
            {{- end }}
            {{- if ((.Values.kafka).outside).enabled }}
            - {name: kafka-outside, containerPort: 9095}
            {{- end }}
          # Each probe asks about this process alone. A broker that others can't reach, or a cluster without a controller,
          # is not mended by restarting brokers.
          startupProbe:
            # Opening a large volume after a crash may take minutes; fifteen are given. Writing all of it anew may take hours.
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 5
            failureThreshold: {{ ternary 5760 180 .Values.broker.vacuum }}
            terminationGracePeriodSeconds: {{ $hung }}
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            # A process that hangs does not hear the signal to stop, and nothing is gained by waiting for it.
            terminationGracePeriodSeconds: {{ $hung }}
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
                  - --broker=http://{{ $loopback }}:8080
                  - --peer=http://{{ $loopback }}:5000
                  - --linger={{ int .Values.broker.preStopSleepSeconds }}
                  - --within={{ max (int .Values.broker.preStopSleepSeconds) (sub (int .Values.broker.terminationGracePeriodSeconds) 13) }}
          resources: {{- toYaml .Values.broker.resources | nindent 12 }}
          securityContext: {{- include "pubsub.securityContext" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            # For SQLite, when a statement needs more room than memory has.
            - {name: tmp, mountPath: /tmp}
            {{- if (.Values.tls).enabled }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- end }}
      volumes:
        - name: tmp
          emptyDir: {sizeLimit: 256Mi}
        {{- if (.Values.tls).enabled }}
        - name: tls
          secret: {secretName: {{ include "pubsub.tlsSecret" . }}}
        {{- end }}
        {{- if not .Values.persistence.enabled }}
        - name: data
          emptyDir: {sizeLimit: {{ .Values.persistence.size }}}
        {{- end }}
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
        {{- with .Values.persistence.annotations }}
        annotations: {{- toYaml . | nindent 10 }}
        {{- end }}
      spec:
        accessModes: [{{ .Values.persistence.accessMode }}]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources: {requests: {storage: {{ .Values.persistence.size }}}}
  {{- end }}
