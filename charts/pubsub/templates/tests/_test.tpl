{{/* What is made for a test stays after a failure, to be looked at, until the next test. Takes the weight. */}}
{{- define "pubsub.testHook" -}}
{{ include "pubsub.testPodHook" . }},hook-succeeded
{{- end -}}

{{/* Pods stay after a success too: `helm test --logs` reads them afterwards. */}}
{{- define "pubsub.testPodHook" -}}
helm.sh/hook: test
helm.sh/hook-weight: {{ . | quote }}
helm.sh/hook-delete-policy: before-hook-creation
{{- end -}}

{{/* A pod that calls the command line once. Takes root, name, weight, args and, if records are wanted, records. */}}
{{- define "pubsub.testPod" -}}
{{- $root := .root -}}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "pubsub.fullname" $root }}-test-{{ .name }}
  namespace: {{ $root.Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" (dict "root" $root "component" "test" "labels" $root.Values.hooks.podLabels) | nindent 4 }}
  annotations: {{- merge (include "pubsub.testPodHook" .weight | fromYaml) $root.Values.hooks.podAnnotations | toYaml | nindent 4 }}
spec:
  restartPolicy: OnFailure
  # It is tried again until then.
  activeDeadlineSeconds: 120
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext: {{- include "pubsub.podSecurityContext" $root | nindent 4 }}
  {{- with include "pubsub.pullSecrets" $root }}{{ trim . | nindent 2 }}{{ end }}
  {{- include "pubsub.dns" $root | nindent 2 }}
  {{- /* Tests have no placement of their own: where discovery may run, they may too. */}}
  {{- with include "pubsub.statelessPlacement" $root.Values.discovery }}{{ trim . | nindent 2 }}{{ end }}
  containers:
    - name: {{ .name }}
      image: {{ include "pubsub.image" $root }}
      imagePullPolicy: {{ $root.Values.image.pullPolicy }}
      command: [/pubsub]
      args: {{- toYaml .args | nindent 8 }}
      {{- if ne (include "pubsub.authMode" $root) "off" }}
      {{- with include "pubsub.secretEnvFrom" $root }}{{ . | nindent 6 }}{{ end }}
      env: {{- include "pubsub.secretEnv" $root | nindent 8 }}
      {{- end }}
      resources:
        requests: {cpu: 10m, memory: 16Mi}
        limits: {memory: 64Mi}
      securityContext: {{- include "pubsub.securityContext" $root | nindent 8 }}
      {{- if .records }}
      volumeMounts:
        - {name: records, mountPath: /test}
      {{- end }}
  {{- if .records }}
  volumes:
    - name: records
      configMap: {name: {{ include "pubsub.fullname" $root }}-test-{{ .name }}}
  {{- end }}
{{- end -}}
