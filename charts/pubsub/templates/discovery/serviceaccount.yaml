{{- include "pubsub.defaults" . -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "pubsub.discovery" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" (dict "root" . "component" "discovery") | nindent 4 }}
  {{- with .Values.discovery.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
