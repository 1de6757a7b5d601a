{{- include "pubsub.defaults" . -}}
{{- if and .Values.sqs.enabled (not .Values.sqs.existingSecret) -}}
{{- $name := include "pubsub.sqsSecret" . -}}
{{- if not (include "pubsub.clusterAnswers" .) -}}
{{- fail (printf "sqs.existingSecret is empty, and Helm cannot look up the existing secret (helm template, Argo CD, a dry run without --dry-run=server): each rendering would generate a new one, which revokes the credentials of all SQS clients. Create it with kubectl -n %s create secret generic %s --from-literal=sqs-secret=\"$(openssl rand -hex 24)\" and set sqs.existingSecret=%s" .Release.Namespace $name $name) -}}
{{- end -}}
{{- $known := lookup "v1" "Secret" .Release.Namespace $name -}}
# The credentials of SQS clients are derived from it.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" (dict "root" . "component" "broker") | nindent 4 }}
  annotations: {{- include "pubsub.keep" . | nindent 4 }}
type: Opaque
data:
  sqs-secret: {{ get (default (dict) $known.data) "sqs-secret" | default (randAlphaNum 48 | b64enc) }}
{{- end }}
