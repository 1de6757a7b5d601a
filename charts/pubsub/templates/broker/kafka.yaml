{{- include "pubsub.defaults" . -}}
{{- if .Values.kafka.outside.enabled }}
{{- $service := .Values.kafka.outside.service }}
# For Kafka's clients that reach one address only: any broker answers for all.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "pubsub.fullname" . }}-kafka
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" (dict "root" . "component" "client") | nindent 4 }}
  {{- with $service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ default "ClusterIP" $service.type }}
  {{- with $service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{- toYaml . | nindent 4 }}
  {{- end }}
  selector: {{- include "pubsub.selector" (dict "root" . "component" "broker") | nindent 4 }}
  ports:
    - name: kafka-outside
      port: 9095
      targetPort: kafka-outside
      {{- with .Values.kafka.appProtocol }}
      appProtocol: {{ quote . }}
      {{- end }}
      {{- with $service.nodePort }}
      nodePort: {{ . }}
      {{- end }}
{{- end }}
