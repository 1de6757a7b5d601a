{{- include "pubsub.defaults" . -}}
{{- if not .Values.auth.existingSecret -}}
{{- $name := include "pubsub.clusterSecret" . -}}
{{- $known := lookup "v1" "Secret" .Release.Namespace $name -}}
{{- if not (include "pubsub.clusterAnswers" .) -}}
{{- fail (printf "auth.existingSecret is empty, and Helm cannot look up the existing secret (helm template, Argo CD, a dry run without --dry-run=server): each rendering would generate a new one, and brokers with different secrets reject each other. If the secret does not exist yet, create it with kubectl -n %s create secret generic %s --from-literal=cluster-secret=\"$(openssl rand -hex 24)\" and set auth.existingSecret=%s. If Helm generated it and it was rotated, run helm upgrade first" .Release.Namespace $name $name) -}}
{{- end -}}
{{- $keys := default (dict) $known.data -}}
{{- $kept := coalesce (get $keys "cluster-secret-rotated") (get $keys "cluster-secret") -}}
{{- $brokers := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "pubsub.broker" .) -}}
{{- if and (not $kept) (dig "status" "readyReplicas" 0 $brokers) -}}
{{- fail (printf "Secret %s or its key cluster-secret is missing, and the running brokers would reject every pod that starts with a new secret. Restore it, or set auth.existingSecret to the Secret that they use. See \"A deleted cluster secret\" in docs/operations/kubernetes.md" $name) -}}
{{- end -}}
{{- /* Not a hook, because `--no-hooks` would leave the pods without a secret. A rollback therefore restores an earlier value, which
the pods ignore after a rotation (see pubsub.secretEnv). The next upgrade corrects it. */ -}}
# Brokers and discovery sign requests to each other with it. Made once: half a cluster with another one would be refused.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" (dict "root" . "component" "broker") | nindent 4 }}
  annotations: {{- include "pubsub.keep" . | nindent 4 }}
type: Opaque
data:
  cluster-secret: {{ $kept | default (randAlphaNum 48 | b64enc) }}
{{- end }}
