{{- include "pubsub.defaults" . -}}
{{- if .Values.backup.schedule -}}
{{- $backup := .Values.backup -}}
{{- $name := printf "%s-backup" (include "pubsub.fullname" .) -}}
{{- $this := dict "root" . "component" "backup" "podLabels" $backup.podLabels -}}
{{- $destination := required "backup.schedule needs backup.destination, such as s3://bucket/prefix" $backup.destination -}}
{{- if and .Values.encryption.existingSecret (not $backup.encryptionSecret) (not $backup.allowUnencrypted) -}}
{{- fail "records are encrypted at rest, but their backups would not be: set backup.encryptionSecret, with a new prefix in backup.destination, or backup.allowUnencrypted=true" -}}
{{- end -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
  {{- with $backup.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
spec:
  schedule: {{ quote $backup.schedule }}
  {{- with $backup.timeZone }}
  timeZone: {{ quote . }}
  {{- end }}
  suspend: {{ $backup.suspend | default false }}
  concurrencyPolicy: {{ $backup.concurrencyPolicy | default "Replace" }}
  successfulJobsHistoryLimit: 3
  failedJobsHistoryLimit: 3
  jobTemplate:
    metadata:
      labels: {{- include "pubsub.podLabels" $this | nindent 8 }}
    spec:
      # Each attempt resumes the one before.
      backoffLimit: 3
      template:
        metadata:
          labels: {{- include "pubsub.podLabels" $this | nindent 12 }}
          {{- /* A classic sidecar never exits, so the Job would not complete. */}}
          annotations: {{- merge (dict) $backup.podAnnotations (dict "sidecar.istio.io/nativeSidecar" "true") | toYaml | nindent 12 }}
        spec:
          restartPolicy: Never
          serviceAccountName: {{ $name }}
          automountServiceAccountToken: false
          enableServiceLinks: false
          # A backup can be cut off at any time, and as process 1 it would ignore SIGTERM.
          terminationGracePeriodSeconds: 1
          securityContext: {{- include "pubsub.podSecurityContext" . | nindent 12 }}
          {{- with include "pubsub.pullSecrets" . }}{{ trim . | nindent 10 }}{{ end }}
          {{- with include "pubsub.placement" $backup }}{{ trim . | nindent 10 }}{{ end }}
          containers:
            - name: backup
              image: {{ include "pubsub.image" . }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              command: [/pubsub]
              args: [backup, {{ quote $destination }}, --report{{ with $backup.keep }}, --keep, {{ quote . }}{{ end }}{{ if $backup.allowUnencrypted }}, --allow-unencrypted{{ end }}]
              {{- with include "pubsub.secretEnvFrom" . }}{{ . | nindent 14 }}{{ end }}
              env: {{- include "pubsub.env" (dict "root" . "component" "backup" "own" (include "pubsub.backupEnv" .)) | nindent 16 }}
              terminationMessagePolicy: FallbackToLogsOnError
              resources: {{- toYaml $backup.resources | nindent 16 }}
              securityContext: {{- include "pubsub.securityContext" . | nindent 16 }}
          {{- with $backup.caSecret }}
              volumeMounts:
                - {name: storage-ca, mountPath: /storage-ca, readOnly: true}
          volumes:
            - name: storage-ca
              secret: {secretName: {{ quote . }}, items: [{key: ca.crt, path: ca.crt}]}
          {{- end }}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "pubsub.labels" $this | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "pubsub.selector" $this | nindent 6 }}
  policyTypes: [Ingress]
{{- end }}
{{- end }}
