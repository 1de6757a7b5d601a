{{- include "pubsub.defaults" . -}}
{{- include "pubsub.checks" . -}}
{{- /* With broker.managed, the operator gets this manifest through managed.yaml. */ -}}
{{- if not .Values.broker.managed -}}
{{ include "pubsub.statefulSet" . }}
{{- end -}}

{{- define "pubsub.statefulSet" -}}
{{- $this := dict "root" . "component" "broker" "podLabels" .Values.broker.podLabels -}}
{{- $loopback := include "pubsub.loopback" . -}}
{{- $hung := min 60 .Values.broker.terminationGracePeriodSeconds -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "pubsub.broker" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
  {{- if eq (toString .Values.broker.upgradeWhileMissing) "true" }}
  annotations:
    # Tells later upgrades that broker.upgradeWhileMissing=true was left over from this one.
    pubsub.dev/upgrade-while-missing: used
  {{- end }}
spec:
  serviceName: {{ include "pubsub.broker" . }}
  replicas: {{ .Values.broker.replicaCount }}
  # A cluster that was down needs most of its brokers at once: started one after the other, the first would wait for ever.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.broker.minReadySeconds }}
  updateStrategy: {type: RollingUpdate}
  # Kubernetes cannot know whether a broker was drained, so it must not delete volumes.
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
      {{- if .Values.broker.zoneFromNode }}{{ include "pubsub.zoneInit" . | nindent 6 }}{{ end }}
      containers:
        - name: broker
          image: {{ include "pubsub.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/pubsub-broker]
          {{- with include "pubsub.secretEnvFrom" . }}{{ . | nindent 10 }}{{ end }}
          env: {{- include "pubsub.env" (dict "root" . "component" "broker" "own" (include "pubsub.brokerEnv" .)) | nindent 12 }}
          ports:
            - {name: http, containerPort: 8080}
            - {name: metrics, containerPort: 8090}
            - {name: peer, containerPort: 5000}
            {{- if .Values.kafka.enabled }}
            - {name: kafka, containerPort: 9092}
            {{- end }}
            {{- if .Values.kafka.outside.enabled }}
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
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- end }}
            {{- if .Values.tls.clientCaSecret }}
            - {name: client-ca, mountPath: /client-ca, readOnly: true}
            {{- end }}
            {{- with include "pubsub.oidcMounts" . }}{{ trim . | nindent 12 }}{{ end }}
      {{- if or .Values.broker.zoneFromNode .Values.tls.enabled (include "pubsub.oidcVolumes" .) (not .Values.persistence.enabled) }}
      volumes:
      {{- end }}
        {{- if .Values.broker.zoneFromNode }}{{ include "pubsub.zoneVolumes" . | nindent 8 }}{{ end }}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret: {secretName: {{ include "pubsub.tlsSecret" . }}}
        {{- end }}
        {{- with .Values.tls.clientCaSecret }}
        - name: client-ca
          secret: {secretName: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}]}
        {{- end }}
        {{- with include "pubsub.oidcVolumes" . }}{{ trim . | nindent 8 }}{{ end }}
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
{{- end -}}
