{{- include "pubsub.defaults" . -}}
{{- if .Values.operator.enabled -}}
{{- $this := dict "root" . "component" "operator" "podLabels" .Values.operator.podLabels -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "pubsub.operator" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
spec:
  replicas: {{ .Values.operator.replicaCount }}
  selector:
    matchLabels: {{- include "pubsub.selector" $this | nindent 6 }}
  template:
    metadata:
      labels: {{- include "pubsub.podLabels" $this | nindent 8 }}
      {{- with .Values.operator.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "pubsub.operator" . }}
      enableServiceLinks: false
      securityContext: {{- include "pubsub.podSecurityContext" . | nindent 8 }}
      {{- with include "pubsub.pullSecrets" . }}{{ trim . | nindent 6 }}{{ end }}
      {{- include "pubsub.statelessPlacement" .Values.operator | trim | nindent 6 }}
      containers:
        - name: operator
          image: {{ include "pubsub.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/pubsub-operator, run]
          {{- with include "pubsub.secretEnvFrom" . }}{{ . | nindent 10 }}{{ end }}
          env: {{- include "pubsub.env" (dict "root" . "component" "operator" "own" (include "pubsub.operatorEnv" .)) | nindent 12 }}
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
          resources: {{- toYaml .Values.operator.resources | nindent 12 }}
          securityContext: {{- include "pubsub.securityContext" . | nindent 12 }}
{{- end }}
