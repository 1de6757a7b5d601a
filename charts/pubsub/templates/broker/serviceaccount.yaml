{{- include "pubsub.defaults" . -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "pubsub.broker" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" (dict "root" . "component" "broker") | nindent 4 }}
  {{- with .Values.broker.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
