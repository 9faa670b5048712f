apiVersion: v2
name: millrace-cluster
description: A Millrace broker cluster with its topics and queues; needs the operator (chart millrace)
type: application
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.31.0-0"
keywords: [messaging, queue, stream, broker]
annotations:
  artifacthub.io/category: streaming-messaging
  artifacthub.io/license: Apache-2.0
  artifacthub.io/prerelease: "true"
