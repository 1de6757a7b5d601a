{{- include "pubsub.defaults" . -}}
{{- if .Values.operator.enabled -}}
{{- $this := dict "root" . "component" "operator" -}}
{{- $name := printf "%s-brokers" (include "pubsub.operator" .) -}}
{{- $broker := include "pubsub.broker" . -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
rules:
  # To revoke the tokens of deleted accounts.
  - apiGroups: [""]
    resources: [serviceaccounts]
    verbs: [list, watch]
  # To learn whether broker.managed is set.
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ $broker }}]
    verbs: [get, list, watch]
  {{- if and .Values.persistence.enabled (gt (int .Values.broker.replicaCount) 0) }}
  # To annotate the brokers' claims, so that Argo CD keeps them.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames:
      {{- range until (int .Values.broker.replicaCount) }}
      - data-{{ $broker }}-{{ . }}
      {{- end }}
    verbs: [get, patch]
  {{- end }}
  {{- with .Values.encryption.existingSecret }}
  # To copy the storage keys for a rollback. Server-side apply can create a named object.
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ quote . }}]
    verbs: [get]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ $broker }}-rollback-keys]
    verbs: [get, create, patch]
  {{- end }}
  {{- if .Values.broker.managed }}
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ $broker }}-status]
    verbs: [get, patch]
  - apiGroups: [""]
    resources: [services, serviceaccounts]
    resourceNames: [{{ $broker }}]
    verbs: [get]
  # The right to create cannot be limited to a name.
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [create]
  # A new claim template needs a new StatefulSet, which adopts the running pods.
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ $broker }}]
    verbs: [get, patch, delete]
  - apiGroups: [apps]
    resources: [deployments/status]
    resourceNames: [{{ $broker }}-rollout]
    verbs: [get, patch]
  # To replace pods that fail with an outdated template. Their names are not known during a scale-down.
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, delete]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, patch, delete]
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create, patch]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}
subjects: {{- include "pubsub.operatorSubject" . | nindent 2 }}
{{- if and .Values.broker.managed .Values.broker.replaceStrandedVolumesAfter }}
{{- $stranded := printf "%s-%s-volumes" .Release.Namespace (include "pubsub.operator" .) }}
---
# To find out whether any ready node can mount a broker's volume.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $stranded }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get]
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $stranded }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $stranded }}
subjects: {{- include "pubsub.operatorSubject" . | nindent 2 }}
{{- end }}
{{- end }}
