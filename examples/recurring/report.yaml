# Publishes one job to the topic `reports` every night. See docs/guides/work-queues.md.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: nightly-report
spec:
  schedule: "0 3 * * *"
  timeZone: Etc/UTC
  # The two deadlines together must be shorter than the topic's deduplication window.
  startingDeadlineSeconds: 3600
  jobTemplate:
    spec:
      activeDeadlineSeconds: 3600
      template:
        spec:
          restartPolicy: OnFailure
          serviceAccountName: nightly-report
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            seccompProfile: {type: RuntimeDefault}
          containers:
            - name: publish
              # The image that the brokers run.
              image: pubsub:0.6.0
              args:
                - publish
                - reports
                - '{"report": "sales", "run": "$(JOB_NAME)"}'
                - --json
                - --idempotency-key=$(JOB_NAME)
              env:
                - {name: PUBSUB_BROKERS, value: "http://pubsub.pubsub.svc:8080"}
                # Kubernetes names a Job after its scheduled time, so all pods of one run have the same key.
                - name: JOB_NAME
                  valueFrom:
                    fieldRef: {fieldPath: "metadata.labels['batch.kubernetes.io/job-name']"}
              volumeMounts:
                - {name: pubsub-token, mountPath: /var/run/secrets/pubsub.dev, readOnly: true}
              resources:
                requests: {cpu: 10m, memory: 32Mi}
                limits: {memory: 128Mi}
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: {drop: [ALL]}
          volumes:
            - name: pubsub-token
              projected:
                sources:
                  # SERVICE.NAMESPACE of the brokers.
                  - serviceAccountToken: {path: token, audience: pubsub.pubsub}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: nightly-report
