{{- include "pubsub.defaults" . -}}
{{- if .Values.broker.podDisruptionBudget.enabled -}}
{{- $this := dict "root" . "component" "broker" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "pubsub.broker" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
spec:
  maxUnavailable: {{ .Values.broker.podDisruptionBudget.maxUnavailable }}
  # A broker that does not work must not keep its node from being drained.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "pubsub.selector" $this | nindent 6 }}
{{- end }}
