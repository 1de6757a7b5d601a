{{- include "pubsub.defaults" . -}}
{{- $this := dict "root" . "component" "discovery" "podLabels" .Values.discovery.podLabels -}}
{{- $founders := int (include "pubsub.founders" .) -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "pubsub.discovery" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
  annotations:
    # Read by later upgrades, which never lower it.
    pubsub.dev/founders: {{ $founders | quote }}
spec:
  # What it knows is in its memory, and brokers tell it again within seconds. The next pod must be ready before this one goes: one
  # that can't start takes nothing away. Two at once do no harm, since brokers forget nobody whom one of them lacks.
  replicas: 1
  strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}
  selector:
    matchLabels: {{- include "pubsub.selector" $this | nindent 6 }}
  template:
    metadata:
      labels: {{- include "pubsub.podLabels" $this | nindent 8 }}
      {{- with .Values.discovery.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "pubsub.discovery" . }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext: {{- include "pubsub.podSecurityContext" . | nindent 8 }}
      {{- with include "pubsub.pullSecrets" . }}{{ trim . | nindent 6 }}{{ end }}
      {{- include "pubsub.dns" . | nindent 6 }}
      {{- include "pubsub.statelessPlacement" .Values.discovery | trim | nindent 6 }}
      containers:
        - name: discovery
          image: {{ include "pubsub.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/pubsub-discovery]
          {{- with include "pubsub.secretEnvFrom" . }}{{ . | nindent 10 }}{{ end }}
          env: {{- include "pubsub.env" (dict "root" . "component" "discovery" "own" (include "pubsub.discoveryEnv" .)) | nindent 12 }}
          ports:
            - {name: http, containerPort: 9090}
            - {name: metrics, containerPort: 8090}
          {{- /* Images before 0.3.0 have no metrics port, and image.tag may still name one. */}}
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 3
          resources: {{- toYaml .Values.discovery.resources | nindent 12 }}
          securityContext: {{- include "pubsub.securityContext" . | nindent 12 }}
