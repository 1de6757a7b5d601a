{{- include "pubsub.defaults" . -}}
{{- if .Values.broker.managed -}}
{{- $this := dict "root" . "component" "rollout" "podLabels" .Values.operator.podLabels -}}
{{- $broker := include "pubsub.broker" . -}}
# Stands in for the StatefulSet, which is not part of the release: its pod is ready while the brokers run this revision, so that
# `helm --wait`, Argo CD and Flux wait for them. The operator adds the conditions Ready and Blocked.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $broker }}-rollout
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
spec:
  replicas: 1
  # With maxUnavailable 1, Helm would not wait for the only pod.
  strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}
  # Large brokers need longer than the default of ten minutes.
  progressDeadlineSeconds: 3600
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
        - name: gate
          image: {{ include "pubsub.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command:
            - /pubsub-operator
            - gate
            - --namespace={{ .Release.Namespace }}
            - --status={{ $broker }}-status
            - --revision={{ include "pubsub.revision" . }}
            - {{ printf "--host=%s" .Values.listenAddress | quote }}
          ports:
            - {name: probe, containerPort: 8090}
          readinessProbe:
            httpGet: {path: /readyz, port: probe}
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 1
          resources: {{- toYaml .Values.operator.resources | nindent 12 }}
          securityContext: {{- include "pubsub.securityContext" . | nindent 12 }}
{{- if .Values.networkPolicy.enabled }}
---
# Only the kubelet connects to the pod. Each request reaches the API server with the operator's account.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $broker }}-rollout
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "pubsub.selector" $this | nindent 6 }}
  policyTypes: [Ingress]
  {{- with include "pubsub.ambientProbes" . }}
  ingress: {{- . }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Identifies the brokers' StatefulSet as the values specify it. Unlike Helm's revision, it also exists under `helm template`. */}}
{{- define "pubsub.revision" -}}
{{ include "pubsub.statefulSet" . | sha256sum | trunc 12 }}
{{- end -}}
