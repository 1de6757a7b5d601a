apiVersion: v2
name: pubsub
description: Publish and subscribe with a log that survives - brokers, discovery and an operator for topics
type: application
# The chart's own version: raised when templates or values change.
version: 0.6.0
# The programs' version, which is the image's tag unless image.tag says otherwise.
appVersion: 0.6.0
# What it is tested with, and a little older. Rules in resource definitions, which the one of Topic has, are stable there.
kubeVersion: ">=1.30.0-0"
keywords: [pubsub, messaging, log, sqlite]
annotations:
  artifacthub.io/license: Apache-2.0
