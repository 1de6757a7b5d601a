{{- include "pubsub.defaults" . -}}
{{- if and .Values.operator.enabled .Values.metrics.serviceMonitor.enabled -}}
{{- $this := dict "root" . "component" "operator" -}}
# For Prometheus alone.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "pubsub.operator" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
spec:
  clusterIP: None
  selector: {{- include "pubsub.selector" $this | nindent 4 }}
  ports:
    - {name: metrics, port: 8090, targetPort: metrics}
{{- end }}
