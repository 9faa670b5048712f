apiVersion: v2
name: millrace
description: >-
  Operator of Millrace, a message broker whose clusters, queues and topics are declared as Kubernetes
  resources
type: application
version: 0.5.0
appVersion: 0.5.0
# CEL rules on quantities, and StatefulSet retention of claims, are in every version from here on.
kubeVersion: ">=1.31.0-0"
keywords: [messaging, queue, stream, broker, operator]
dependencies:
# Unpacked in charts/crds, versioned in lockstep.
- name: crds
  version: 0.5.0
  condition: crds.enabled
annotations:
  artifacthub.io/category: streaming-messaging
  artifacthub.io/license: Apache-2.0
  artifacthub.io/operator: "true"
  # Not Auto Pilot: it heals and grows disks, but neither scales nor tunes brokers by their load.
  artifacthub.io/operatorCapabilities: Deep Insights
  artifacthub.io/prerelease: "true"
  artifacthub.io/images: |
    - name: millrace
      image: millrace:0.5.0
  artifacthub.io/crds: |
    - kind: BrokerCluster
      version: v1alpha1
      name: brokerclusters.millrace.dev
      displayName: Broker cluster
      description: Brokers with their disks
    - kind: BrokerBackup
      version: v1alpha1
      name: brokerbackups.millrace.dev
      displayName: Broker backup
      description: Backups of a cluster to a bucket, once or on a schedule
    - kind: ClusterLink
      version: v1alpha1
      name: clusterlinks.millrace.dev
      displayName: Cluster link
      description: A standby copy of another cluster's queues and topics
    - kind: Queue
      version: v1alpha1
      name: queues.millrace.dev
      displayName: Queue
      description: A backlog of messages, each of which one consumer handles
    - kind: QueuePolicy
      version: v1alpha1
      name: queuepolicies.millrace.dev
      displayName: Queue policy
      description: Defaults, ceilings and alerts for the queues that clients declare
    - kind: Topic
      version: v1alpha1
      name: topics.millrace.dev
      displayName: Topic
      description: An append-only stream that readers replay and queues are fed from
  artifacthub.io/crdsExamples: |
    - apiVersion: millrace.dev/v1alpha1
      kind: BrokerCluster
      metadata: {name: main}
      spec: {storage: {size: 10Gi}}
    - apiVersion: millrace.dev/v1alpha1
      kind: Topic
      metadata: {name: orders}
      spec: {partitions: 4, retention: {age: 168h}}
    - apiVersion: millrace.dev/v1alpha1
      kind: Queue
      metadata: {name: billing}
      spec: {bindings: [{topic: {name: orders}, subject: orders.*.created}]}
