apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: plain
spec: {}
---
# null stands for the default.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: nulls
spec:
  clusterRef: null
  bindings: null
  delivery: ~
  limits:
    maxMessages:
    maxBytes: null
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: placed
spec:
  clusterRef:
    name: main
  deletionPolicy: Delete
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: delivery-bounds-low
spec:
  delivery:
    ackDeadline: 1s
    maxInFlight: 1
    maxDeliveries: 0
    backoff:
      initial: 0s
      max: 0s
      factorPercent: 100
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: delivery-bounds-high
spec:
  delivery:
    ackDeadline: 12h
    maxInFlight: 100000
    maxDeliveries: 1000
    backoff:
      initial: 11h59m60s
      max: 43200000ms
      factorPercent: 1000
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: durations-in-parts
spec:
  delivery:
    ackDeadline: 1h30m1.5s
    backoff:
      initial: 0.25s
      max: 1m1m
---
# 5, 16, 1000 and 1000.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: numbers-as-yaml-has-them
spec:
  delivery:
    maxInFlight: 5.0
    maxDeliveries: 0x10
  limits:
    maxMessages: 1e3
    maxBytes: 1_000
---
# YAML 1.1: 8.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: octal
spec:
  limits:
    maxMessages: 010
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: sizes
spec:
  limits:
    maxBytes: 1.5Gi
    maxMessageBytes: 16777216
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: dedup
spec:
  dedup:
    window: 1s
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: size-as-text
spec:
  limits:
    maxBytes: "4096"
    maxMessageBytes: 0.001k
---
# As long as a name can be.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: 0-9
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: labelled
  namespace: default
  creationTimestamp: null
  labels:
    team: payments
    app.kubernetes.io/name: "1"
    empty: ""
  annotations:
    Example.COM/Note: "anything: goes"
    plain: ""
  finalizers: []
spec: {}
---
# Status is the operator's; what a file says of it is dropped.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: with-status
spec: {}
status:
  cluster: main
  conditions: []
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: as-large-as-can-be
spec:
  limits: { maxBytes: 576460752303423488 }
  deadLetter: { limits: { maxBytes: 512Pi } }
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: copies
spec: { replication: 5 }
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: early
spec: { durability: Replicated }
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: synced
spec: { durability: Synced }
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: elsewhere
spec:
  clusterRef: { name: shared, namespace: infra }
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: forgetful
spec: { orphanTTL: 72h }
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: named
spec:
  name: Shop.Orders:OrderPlaced/größe 1%
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: longest-name
spec:
  name: xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: parking
spec: { ordering: Key, delivery: { onFailure: Park } }
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: nightly
spec:
  alerts: {oldest: 26h, backlog: 100000, disabled: [NobodyConsumes, ConsumersStuck]}
  observability: {metrics: Always}
