{{- include "pubsub.defaults" . -}}
{{- if .Values.mirror.source -}}
{{- $mirror := .Values.mirror -}}
{{- $name := printf "%s-mirror" (include "pubsub.fullname" .) -}}
{{- $this := dict "root" . "component" "mirror" "podLabels" $mirror.podLabels -}}
{{- if not $mirror.topics }}{{ fail "mirror.source needs mirror.topics, such as [orders, \"payments.*\"]" }}{{ end -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
  {{- with $mirror.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
spec:
  # A second worker would only fence the first.
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "pubsub.selector" $this | nindent 6 }}
  template:
    metadata:
      labels: {{- include "pubsub.podLabels" $this | nindent 8 }}
      {{- with $mirror.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 5
      securityContext: {{- include "pubsub.podSecurityContext" . | nindent 8 }}
      {{- with include "pubsub.pullSecrets" . }}{{ trim . | nindent 6 }}{{ end }}
      {{- include "pubsub.statelessPlacement" $mirror | trim | nindent 6 }}
      containers:
        # It has no port to probe. The brokers report how current the mirrors are.
        - name: mirror
          image: {{ include "pubsub.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/pubsub]
          args:
            - mirror
            - run
            {{- range $mirror.topics }}
            - {{ printf "--topic=%s" . | quote }}
            {{- end }}
            {{- with $mirror.replicationFactor }}
            - --rf={{ int64 . }}
            {{- end }}
            {{- with $mirror.snapshotInterval }}
            - --snapshot-interval={{ . }}
            {{- end }}
            {{- range $mirror.extraArgs }}
            - {{ quote . }}
            {{- end }}
          {{- with include "pubsub.secretEnvFrom" . }}{{ . | nindent 10 }}{{ end }}
          env: {{- include "pubsub.env" (dict "root" . "component" "mirror" "own" (include "pubsub.mirrorEnv" .)) | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          resources: {{- toYaml $mirror.resources | nindent 12 }}
          securityContext: {{- include "pubsub.securityContext" . | nindent 12 }}
      {{- if or $mirror.tokenSecret $mirror.caSecret $mirror.kafka.credentialsSecret $mirror.kafka.certificateSecret }}
          volumeMounts:
            - {name: source, mountPath: /source, readOnly: true}
      volumes:
        - name: source
          projected:
            sources:
              {{- with $mirror.tokenSecret }}
              - secret: {name: {{ quote . }}, items: [{key: token, path: token}]}
              {{- end }}
              {{- with $mirror.caSecret }}
              - secret: {name: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}]}
              {{- end }}
              {{- with $mirror.kafka.credentialsSecret }}
              - secret: {name: {{ quote . }}, items: [{key: password, path: password}]}
              {{- end }}
              {{- with $mirror.kafka.certificateSecret }}
              - secret:
                  name: {{ quote . }}
                  items:
                    - {key: {{ $mirror.kafka.certificateItem | default "tls.crt" | quote }}, path: tls.crt}
                    - {key: {{ $mirror.kafka.privateKeyItem | default "tls.key" | quote }}, path: tls.key}
              {{- end }}
      {{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "pubsub.selector" $this | nindent 6 }}
  policyTypes: [Ingress]
{{- end }}
{{- end }}
