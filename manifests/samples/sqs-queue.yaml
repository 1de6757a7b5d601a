# The SQS queue invoices. The chart value sqs.enabled lets AWS SDKs use it.
apiVersion: pubsub.dev/v1alpha1
kind: Topic
metadata:
  name: invoices
spec:
  valueFormat: Text
  sqs:
    receiveWaitSeconds: 20
    tags:
      team: billing
