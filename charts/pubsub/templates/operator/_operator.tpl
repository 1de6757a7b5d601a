{{/* The namespaces that the operator looks into, as a YAML list; [all] if it is all of them. */}}
{{- define "pubsub.watched" -}}
{{- $watch := .Values.operator.watch -}}
{{- if not .Values.operator.enabled -}}[]
{{- else if kindIs "slice" $watch -}}{{ toYaml $watch }}
{{- else -}}{{ toYaml (list (eq $watch "own" | ternary .Release.Namespace "all")) }}
{{- end -}}
{{- end -}}

{{/* The same, but all with tenancy, where any namespace may be a tenant. */}}
{{- define "pubsub.reached" -}}
{{- if and .Values.operator.enabled .Values.tenancy.enabled -}}[all]{{- else -}}{{ include "pubsub.watched" . }}{{- end -}}
{{- end -}}

{{/*
Whether the operator gets its rights through a ClusterRole; empty if through Roles. A namespace that is deleted loses its Roles
before the operator can remove the finalizers of its Topics. A release that has Roles and does not install the CRDs keeps them,
because whoever upgrades it may lack cluster-wide rights.
*/}}
{{- define "pubsub.usesClusterRole" -}}
{{- $reached := include "pubsub.reached" . | fromYamlArray -}}
{{- $others := without $reached .Release.Namespace -}}
{{- $wanted := .Values.operator.clusterRole -}}
{{- if has "all" $reached -}}
{{- $wanted = true -}}
{{- else if kindIs "invalid" $wanted -}}
{{- $wanted = true -}}
{{- range .Values.crds.install | ternary list $others -}}
{{- $role := lookup "rbac.authorization.k8s.io/v1" "Role" . (printf "%s-topics" (include "pubsub.operator" $)) -}}
{{- if $role -}}{{- $wanted = false -}}{{- end -}}
{{- end -}}
{{- end -}}
{{- if and $wanted $others -}}true{{- end -}}
{{- end -}}

{{/* What `pubsub.reached` is for an operator that is installed. Takes its Deployment; of one that is no operator, or not there, the list is empty. */}}
{{- define "pubsub.watchedBy" -}}
{{- $watched := list -}}
{{- range dig "spec" "template" "spec" "containers" list . -}}
{{- range .env -}}
{{- if eq .name "PUBSUB_WATCH" -}}{{- $watched = splitList "," .value -}}{{- end -}}
{{- end -}}
{{- range .env -}}
{{- if eq .name "PUBSUB_TENANCY" -}}{{- $watched = list "all" -}}{{- end -}}
{{- end -}}
{{- end -}}
{{ toYaml $watched }}
{{- end -}}

{{/* Whether Topic objects in the release's own namespace are looked after; empty if not. */}}
{{- define "pubsub.watchesOwn" -}}
{{- $watched := include "pubsub.watched" . | fromYamlArray -}}
{{- if or (has "all" $watched) (has .Release.Namespace $watched) -}}true{{- end -}}
{{- end -}}

{{/* Where an operator lives and what it watches. Takes root and watched, a list as above. */}}
{{- define "pubsub.operatorPlace" -}}
# The pod's name becomes the holder of the Lease.
- name: POD_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
- name: POD_NAMESPACE
  valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
- {name: PUBSUB_LEASE, value: {{ include "pubsub.operator" .root | quote }}}
- {name: PUBSUB_WATCH, value: {{ has "all" .watched | ternary "all" (join "," .watched) | quote }}}
{{- end -}}

{{/* A duration such as 5m in seconds. */}}
{{- define "pubsub.seconds" -}}
{{- $number := regexFind "^[0-9]+" . | int -}}
{{- mul $number (get (dict "s" 1 "m" 60 "h" 3600) (regexFind "[smh]$" .)) -}}
{{- end -}}

{{/* What the operator does where Topics are. */}}
{{- define "pubsub.topicRules" -}}
- apiGroups: [pubsub.dev]
  resources: [topics]
  verbs: [get, list, watch, patch]
- apiGroups: [pubsub.dev]
  resources: [subscriptions, grants]
  verbs: [list, watch]
- apiGroups: [pubsub.dev]
  resources: [topics/status, subscriptions/status, grants/status]
  verbs: [patch]
# To revoke the tokens of deleted accounts.
- apiGroups: [""]
  resources: [serviceaccounts]
  verbs: [list, watch]
- apiGroups: [events.k8s.io]
  resources: [events]
  verbs: [create, patch]
{{- end -}}

{{- define "pubsub.operatorSubject" -}}
- kind: ServiceAccount
  name: {{ include "pubsub.operator" . }}
  namespace: {{ .Release.Namespace | quote }}
{{- end -}}
