{{- include "pubsub.defaults" . -}}
{{- $this := dict "root" . "component" "broker" -}}
# Gives every broker a name that outlives its address. Brokers must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "pubsub.broker" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "pubsub.selector" $this | nindent 4 }}
  ports:
    - {name: http, port: 8080, targetPort: http{{ include "pubsub.appProtocol" .Values.broker.service.appProtocol }}}
    - {name: metrics, port: 8090, targetPort: metrics}
    - {name: peer, port: 5000, targetPort: peer}
    {{- if .Values.kafka.enabled }}
    - {name: kafka, port: 9092, targetPort: kafka{{ include "pubsub.appProtocol" .Values.kafka.appProtocol }}}
    {{- end }}
---
# What clients use: any broker answers any request.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "pubsub.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" (dict "root" . "component" "client") | nindent 4 }}
  {{- with .Values.broker.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.broker.service.type }}
  {{- with .Values.broker.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{- toYaml . | nindent 4 }}
  {{- end }}
  selector: {{- include "pubsub.selector" $this | nindent 4 }}
  ports:
    - {name: http, port: {{ .Values.broker.service.port }}, targetPort: http{{ include "pubsub.appProtocol" .Values.broker.service.appProtocol }}}
    {{- if .Values.kafka.enabled }}
    - {name: kafka, port: 9092, targetPort: kafka{{ include "pubsub.appProtocol" .Values.kafka.appProtocol }}}
    {{- end }}
