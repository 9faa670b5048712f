# Queues and topics of the scenarios. In each queue but `inbox`, a message becomes a dead letter after two
# failures; the suite depends on this.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: work}
spec:
  delivery: {ackDeadline: 60s, maxDeliveries: 2, backoff: {initial: 20ms, max: 20ms}}
---
# A queue with short leases.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: brisk}
spec:
  delivery: {ackDeadline: 3s, maxDeliveries: 2, backoff: {initial: 20ms, max: 20ms}}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: small}
spec:
  delivery: {ackDeadline: 60s, maxDeliveries: 2, backoff: {initial: 20ms, max: 20ms}}
  limits: {maxMessages: 5, maxMessageBytes: 2Ki}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: events}
spec: {partitions: 2}
---
# The input of commits, which may fail often.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: inbox}
spec:
  delivery: {ackDeadline: 3s, maxDeliveries: 1000, backoff: {initial: 100ms, max: 100ms}}
---
# A topic that keeps only its newest messages.
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: short}
spec:
  retention: {messages: 200}
