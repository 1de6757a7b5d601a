{{- include "pubsub.defaults" . -}}
{{- if .Values.operator.enabled -}}
{{- $this := dict "root" . "component" "operator" -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "pubsub.operator" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
  {{- with .Values.operator.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
---
# Only in its own namespace: the Lease, grants, and whether the brokers' StatefulSet is still there.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "pubsub.operator" . }}-own
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
rules:
  # What does not exist yet can't be named, so that making it is one rule and changing it another.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [{{ include "pubsub.operator" . }}]
    verbs: [get, update]
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ include "pubsub.broker" . }}]
    verbs: [get]
  - apiGroups: [pubsub.dev]
    resources: [grants]
    verbs: [get, list, watch]
  - apiGroups: [pubsub.dev]
    resources: [grants/status]
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "pubsub.operator" . }}-own
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "pubsub.operator" . }}-own
subjects: {{- include "pubsub.operatorSubject" . | nindent 2 }}
{{- $watched := include "pubsub.watched" . | fromYamlArray }}
{{- if has "all" $watched }}
---
# A ClusterRole's name belongs to the whole cluster, so it carries the namespace.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ .Release.Namespace }}-{{ include "pubsub.operator" . }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
rules: {{- include "pubsub.topicRules" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ .Release.Namespace }}-{{ include "pubsub.operator" . }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ .Release.Namespace }}-{{ include "pubsub.operator" . }}
subjects: {{- include "pubsub.operatorSubject" . | nindent 2 }}
{{- else }}
{{- range $watched }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "pubsub.operator" $ }}-topics
  namespace: {{ . | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
rules: {{- include "pubsub.topicRules" $ | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "pubsub.operator" $ }}-topics
  namespace: {{ . | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "pubsub.operator" $ }}-topics
subjects: {{- include "pubsub.operatorSubject" $ | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}
