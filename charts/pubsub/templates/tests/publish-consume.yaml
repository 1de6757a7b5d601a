{{- include "pubsub.defaults" . -}}
{{- /* `helm test`: a topic by the operator, records published through one broker and consumed through another, and all
replicas compared. Hooks run one after the other, by weight; each is one call of the command line, which exits with 0 only if it did
what it was asked. Some versions of `helm test --logs` look for a pod by the name of each hook, so whatever else is made is called as a pod is. */}}
{{- $first := include "pubsub.podUrl" (dict "root" . "pod" (printf "%s-0" (include "pubsub.broker" .))) }}
{{- $last := include "pubsub.podUrl" (dict "root" . "pod" (printf "%s-%d" (include "pubsub.broker" .) (int (sub (max 1 .Values.broker.replicaCount) 1)))) }}
{{- $topic := printf "%s-test-topic" (include "pubsub.fullname" .) }}
{{- if include "pubsub.watchesOwn" . }}
apiVersion: pubsub.dev/v1alpha1
kind: Topic
metadata:
  name: {{ $topic }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" (dict "root" . "component" "test") | nindent 4 }}
  annotations: {{- include "pubsub.testHook" 1 | nindent 4 }}
spec:
  partitions: 1
  deletionPolicy: Delete
---
{{- /* The operator makes the topic soon, not at once: this pod is started again until it is there. */}}
{{ include "pubsub.testPod" (dict "root" . "name" "topic" "weight" 2 "args" (list "topic" "describe" $topic "--brokers" $first)) }}
{{- else }}
{{ include "pubsub.testPod" (dict "root" . "name" "topic" "weight" 2 "args" (list "topic" "create" $topic "--brokers" $first)) }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "pubsub.fullname" . }}-test-publish
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" (dict "root" . "component" "test") | nindent 4 }}
  annotations: {{- include "pubsub.testHook" 1 | nindent 4 }}
data:
  records: |
    one
    two
    three
---
{{ include "pubsub.testPod" (dict "root" . "name" "publish" "weight" 3 "records" true "args" (list "publish" $topic "--file" "/test/records" "--brokers" $first)) }}
---
{{ include "pubsub.testPod" (dict "root" . "name" "consume" "weight" 4 "args" (list "subscribe" $topic "--from" "earliest" "--max" "3" "--no-commit" "--brokers" $last)) }}
---
{{ include "pubsub.testPod" (dict "root" . "name" "check" "weight" 5 "args" (list "check" $topic "--brokers" $last)) }}
