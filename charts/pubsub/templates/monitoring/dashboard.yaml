{{- include "pubsub.defaults" . -}}
{{- if .Values.metrics.dashboard.enabled -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "pubsub.fullname" . }}-dashboard
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" (dict "root" . "component" "broker" "labels" .Values.metrics.dashboard.labels) | nindent 4 }}
data:
  pubsub.json: |
    {{- .Files.Get "dashboards/pubsub.json" | trim | nindent 4 }}
{{- end }}
