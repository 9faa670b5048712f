# error: spec.clusterRef.name
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  clusterRef: {}
---
# error: spec.clusterRef.name
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  clusterRef:
    name: ""
---
# error: spec.clusterRef.name
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  clusterRef:
    name: Main
---
# error: spec.delivery.ackDeadline
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  delivery:
    ackDeadline: 999ms
---
# error: spec.delivery.ackDeadline
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  delivery:
    ackDeadline: 12h1ms
---
# error: spec.delivery.ackDeadline
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  delivery:
    ackDeadline: soon
---
# error: spec.delivery.ackDeadline
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  delivery:
    ackDeadline: 1d
---
# error: spec.delivery.ackDeadline
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  delivery:
    ackDeadline: -30s
---
# error: spec.delivery.ackDeadline
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  delivery:
    ackDeadline: ""
---
# error: spec.delivery.ackDeadline
# More nanoseconds than 64 bits hold.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  delivery:
    ackDeadline: 999999999h
---
# error: spec.delivery.ackDeadline
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  delivery:
    ackDeadline: 1h1h1h1h1h1h1h1h1h1h1h
---
# error: spec.delivery.maxInFlight
# error: spec.delivery.maxDeliveries
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  delivery:
    maxInFlight: 0
    maxDeliveries: 1001
---
# error: spec.delivery.backoff.max
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  delivery:
    backoff:
      initial: 5m
      max: 1m
---
# error: spec.delivery.backoff.max
# The default of max is 5m.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  delivery:
    backoff:
      initial: 10m
---
# error: spec.delivery.backoff.factorPercent
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  delivery:
    backoff:
      factorPercent: 99
---
# error: spec.limits.maxMessages
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  limits:
    maxMessages: 0
---
# error: spec.limits.maxBytes
# error: spec.limits.maxMessageBytes
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  limits:
    maxBytes: 0
    maxMessageBytes: 16385Ki
---
# error: spec.limits.maxBytes
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  limits:
    maxBytes: much
---
# error: spec.limits.maxBytes
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  limits:
    maxBytes: -1Gi
---
# error: spec.limits.maxBytes
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  limits:
    maxBytes: 1gi
---
# error: spec.limits.maxBytes
# A Quantity, but not a spelling we take.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  limits:
    maxBytes: "1e3"
---
# error: spec.limits.maxMessageBytes
# A tenth of a byte.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  limits:
    maxMessageBytes: 100m
---
# error: spec.deletionPolicy
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  deletionPolicy: Keep
---
# error: spec.deletionPolicy
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  deletionPolicy: ""
---
# error: spec.limits.maxBytes
# error: spec.deadLetter.limits.maxBytes
# More than 63 bits, as text and as an integer.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  limits: { maxBytes: 999999999999999Pi }
  deadLetter: { limits: { maxBytes: 9223372036854775807 } }
---
# error: spec.clusterRef.name
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  clusterRef: { name: 7up }
---
# error: spec.dedup.window
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  dedup: { window: 999ms }
---
# error: spec.dedup.window
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  dedup: { window: 168h1s }
---
# error: spec.replication
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  replication: 0
---
# error: spec.replication
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  replication: 6
---
# error: spec.durability
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  durability: Received
---
# error: spec.clusterRef.namespace
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  clusterRef: { name: shared, namespace: Infra }
---
# error: spec.orphanTTL
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec: { orphanTTL: 0s }
---
# error: spec.orphanTTL
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec: { deletionPolicy: Delete, orphanTTL: 72h }
---
# error: spec.name
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  name: ""
---
# error: spec.name
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  name: "a\nb"
---
# error: spec.name
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  name: "a\u0085b"
---
# error: spec.name
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  name: üüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüü
---
# error: spec.delivery.onFailure
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec: { delivery: { onFailure: Park } }
---
# error: spec.delivery.onFailure
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec: { ordering: Key, delivery: { onFailure: Retry } }
---
# error: spec.alerts.oldest
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  alerts: {oldest: 0s}
---
# error: spec.alerts.backlog
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  alerts: {backlog: 0}
---
# error: spec.alerts.disabled[0]
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  alerts: {disabled: [NoLeader]}
---
# error: spec.observability.metrics
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  observability: {metrics: Sometimes}
