{{/* The variables that the chart sets in the mirror's container. They suit `pubsub mirror promote` and `status` too. */}}
{{- define "pubsub.mirrorEnv" -}}
- {name: PUBSUB_BROKERS, value: {{ include "pubsub.clientUrl" . | quote }}}
{{ include "pubsub.secretEnv" . }}
- {name: PUBSUB_SOURCE, value: {{ quote .Values.mirror.source }}}
{{- if .Values.mirror.tokenSecret }}
- {name: PUBSUB_SOURCE_TOKEN_FILE, value: /source/token}
{{- end }}
{{- if .Values.mirror.caSecret }}
- {name: PUBSUB_SOURCE_CA_FILE, value: /source/ca.crt}
{{- end }}
{{- with .Values.mirror.kafka.credentialsSecret }}
- {name: PUBSUB_SOURCE_MECHANISM, value: {{ required "mirror.kafka.credentialsSecret needs mirror.kafka.mechanism" $.Values.mirror.kafka.mechanism }}}
- name: PUBSUB_SOURCE_USER
  {{- if $.Values.mirror.kafka.user }}
  value: {{ quote $.Values.mirror.kafka.user }}
  {{- else }}
  valueFrom: {secretKeyRef: {name: {{ quote . }}, key: username}}
  {{- end }}
- {name: PUBSUB_SOURCE_PASSWORD_FILE, value: /source/password}
{{- end }}
{{- if .Values.mirror.kafka.certificateSecret }}
- {name: PUBSUB_SOURCE_CERT_FILE, value: /source/tls.crt}
- {name: PUBSUB_SOURCE_KEY_FILE, value: /source/tls.key}
{{- end }}
{{- end -}}
