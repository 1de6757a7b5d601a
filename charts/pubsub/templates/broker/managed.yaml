{{- include "pubsub.defaults" . -}}
{{- $this := dict "root" . "component" "broker" -}}
{{- $name := include "pubsub.broker" . -}}
{{- if .Values.operator.enabled -}}
# Tells the operator whether it manages the brokers' StatefulSet. It exists in both modes and is applied before the StatefulSet,
# so that the operator has stopped writing when Helm or kubectl takes the StatefulSet back.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
data:
  managed: {{ .Values.broker.managed | default false | quote }}
  {{- with .Values.encryption.existingSecret }}
  keySecret: {{ quote . }}
  {{- end }}
  {{- if .Values.broker.managed }}
  founders: {{ include "pubsub.founders" . | quote }}
  revision: {{ include "pubsub.revision" . | quote }}
  {{- with .Values.broker.replaceStrandedVolumesAfter }}
  strandedSeconds: {{ include "pubsub.seconds" . | quote }}
  {{- end }}
  {{- /* Helm adopts an object only if it names the release. */}}
  {{- $release := dict "meta.helm.sh/release-name" .Release.Name "meta.helm.sh/release-namespace" .Release.Namespace }}
  {{- $manifest := include "pubsub.statefulSet" . | fromYaml }}
  {{- with $manifest.Error }}{{ fail (printf "the brokers' StatefulSet is not valid YAML: %s" .) }}{{ end }}
  {{- $_ := set $manifest.metadata "annotations" (merge $release ($manifest.metadata.annotations | default dict)) }}
  statefulset.json: | {{- toPrettyJson $manifest | nindent 4 }}
  {{- end }}
{{- end }}
{{- if .Values.broker.managed }}
---
# The operator reports its progress here, and records the cluster id.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-status
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
{{- /* Values that --reuse-values kept from an older chart lack the setting. */}}
{{- if ne (toString .Values.broker.scaleGuard) "false" }}
{{- $guard := printf "%s-%s" .Release.Namespace $name }}
---
# `helm rollback` and `kubectl apply` run none of the chart's checks, and would stop brokers that hold records.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $guard }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ .Release.Namespace | quote }}}
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets, statefulsets/scale]
        resourceNames: [{{ $name }}]
  validations:
    - expression: >-
        request.userInfo.username == "system:serviceaccount:{{ .Release.Namespace }}:{{ include "pubsub.operator" . }}" ||
        object.spec.?replicas.orValue(0) >= oldObject.spec.?replicas.orValue(0)
      reason: Forbidden
      message: >-
        only the operator may remove brokers, because it drains them first: upgrade with broker.managed=true and a lower
        broker.replicaCount. If you have turned broker.managed off for good, delete the ValidatingAdmissionPolicyBinding {{ $guard }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $guard }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
spec:
  policyName: {{ $guard }}
  validationActions: [Deny]
{{- end }}
{{- end }}

{{- define "pubsub.checkManaged" -}}
{{- $name := include "pubsub.broker" . -}}
{{- $replicas := int .Values.broker.replicaCount -}}
{{- if not .Values.operator.enabled -}}
{{- fail "broker.managed is true, but operator.enabled is false: nothing would create or scale the brokers" -}}
{{- end -}}
{{- $voters := int (include "pubsub.foundersInstalled" .) -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- if and (gt $replicas 0) (lt $replicas $voters) -}}
{{- fail (printf "broker.replicaCount is %d, but the first %d brokers are voters (they elect the controller) and cannot be removed: use %d or more" $replicas $voters $voters) -}}
{{- end -}}
{{- if ne (dig "metadata" "annotations" "helm.sh/resource-policy" "" .) "keep" -}}
{{- fail (printf "broker.managed is true, so %s leaves the release, and Helm would delete it and stop all brokers. To keep it, run kubectl -n %s annotate statefulset %s helm.sh/resource-policy=keep, and repeat this upgrade" $name $.Release.Namespace $name) -}}
{{- end -}}
{{- if ne (empty .spec.volumeClaimTemplates) (not $.Values.persistence.enabled) -}}
{{- fail (printf "persistence.enabled cannot change, because the brokers of %s would start without their records: restore the old value" $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
