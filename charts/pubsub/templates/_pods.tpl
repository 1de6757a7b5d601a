{{/* What all pods have in common. */}}

{{/* The restricted Pod Security Standard, and a little more. */}}
{{- define "pubsub.podSecurityContext" -}}
runAsNonRoot: true
{{- if not .Values.podSecurity.assignedByCluster }}
{{- with .Values.podSecurity.runAsUser }}
runAsUser: {{ int64 . }}
{{- end }}
{{- with .Values.podSecurity.runAsGroup }}
runAsGroup: {{ int64 . }}
{{- end }}
{{- with .Values.podSecurity.fsGroup }}
fsGroup: {{ int64 . }}
fsGroupChangePolicy: OnRootMismatch
{{- end }}
{{- end }}
seccompProfile: {type: RuntimeDefault}
{{- end -}}

{{- define "pubsub.securityContext" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end -}}

{{/* Placement of a component's pods. Takes the component's values. */}}
{{- define "pubsub.placement" -}}
{{- with .affinity }}
affinity: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .nodeSelector }}
nodeSelector: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .tolerations }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .priorityClassName }}
priorityClassName: {{ . }}
{{- end }}
{{- end -}}

{{/* Placement of pods that can start on another node at once. Takes the component's values. By default, Kubernetes replaces the pods
of a lost node only after five minutes, during which statuses and mirrors would be stale, and a broker with a new volume could not
look up the others. A toleration in the values that covers the same taint takes precedence. */}}
{{- define "pubsub.statelessPlacement" -}}
{{- $placement := deepCopy . -}}
{{- $tolerations := $placement.tolerations | default list -}}
{{- range $taint := list "node.kubernetes.io/not-ready" "node.kubernetes.io/unreachable" -}}
{{- $covered := false -}}
{{- range $placement.tolerations -}}
{{- if and (eq (.key | default $taint) $taint) (eq (.effect | default "NoExecute") "NoExecute") -}}{{- $covered = true -}}{{- end -}}
{{- end -}}
{{- if not $covered -}}
{{- $tolerations = append $tolerations (dict "key" $taint "operator" "Exists" "effect" "NoExecute" "tolerationSeconds" 10) -}}
{{- end -}}
{{- end -}}
{{ include "pubsub.placement" (set $placement "tolerations" $tolerations) }}
{{- end -}}

{{- define "pubsub.pullSecrets" -}}
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{/* Every name that our pods look up is a full one. Without this each lookup would try the search domains first; and a name
server that is lost with its node would hold up every second lookup for the usual five seconds. */}}
{{- define "pubsub.dns" -}}
dnsConfig:
  options: [{name: ndots, value: "1"}, {name: timeout, value: "1"}, {name: attempts, value: "3"}]
{{- end -}}

{{/* Gives the variable cluster-secret its generated value, which pubsub.secretEnv needs. Empty with auth.existingSecret. */}}
{{- define "pubsub.secretEnvFrom" -}}
{{- if not .Values.auth.existingSecret -}}
envFrom:
  - secretRef: {name: {{ include "pubsub.clusterSecret" . }}}
{{- end -}}
{{- end -}}

{{/* Signs requests to other processes, and lets programs in these pods do everything.
A rollback resets the generated value. A rotation therefore writes a key that Helm does not own, which takes precedence. */}}
{{- define "pubsub.secretEnv" -}}
{{- if .Values.auth.existingSecret -}}
{{- /* The empty value replaces the one below when another tool takes over from Helm. */ -}}
- name: PUBSUB_CLUSTER_SECRET
  value: ""
  valueFrom: {secretKeyRef: {name: {{ include "pubsub.clusterSecret" . }}, key: cluster-secret}}
{{- else -}}
- name: cluster-secret
  valueFrom: {secretKeyRef: {name: {{ include "pubsub.clusterSecret" . }}, key: cluster-secret-rotated, optional: true}}
- {name: PUBSUB_CLUSTER_SECRET, value: $(cluster-secret)}
{{- end }}
{{- if .Values.tls.only }}
- {name: PUBSUB_TLS_ONLY, value: "true"}
{{- end }}
{{- end -}}

{{/* The same for those who check signatures: while the secret changes, both are accepted. */}}
{{- define "pubsub.secretsEnv" -}}
{{ include "pubsub.secretEnv" . }}
- name: PUBSUB_CLUSTER_SECRET_OTHER
  valueFrom: {secretKeyRef: {name: {{ include "pubsub.clusterSecret" . }}, key: cluster-secret-other, optional: true}}
{{- end -}}

{{/* A container's variables: those of the chart, then the component's extraEnv. Takes root, component and own, which is YAML text.
Server-side apply rejects a name that occurs twice, and client-side apply would silently override the chart's setting. */}}
{{- define "pubsub.env" -}}
{{- $extra := (get .root.Values .component).extraEnv -}}
{{- $seen := dict -}}
{{- range concat (fromYamlArray .own) $extra -}}
{{- if hasKey $seen .name -}}
{{- fail (printf "%s.extraEnv sets %s, which is already set by the chart or by an earlier entry: remove the entry, and use the chart's setting for that variable" $.component .name) -}}
{{- end -}}
{{- $_ := set $seen .name true -}}
{{- end -}}
{{ .own }}
{{- with $extra }}
{{ toYaml . }}
{{- end }}
{{- end -}}
