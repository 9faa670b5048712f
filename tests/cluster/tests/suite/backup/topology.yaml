# A worker passes messages from `first` to `second`, where they stay. `bound` gets those of `events`.
# Each message of `flaky` dies once, and is sent back.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: first}
spec: {delivery: {ackDeadline: 2s, maxDeliveries: 100}}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: second}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: flaky}
spec: {delivery: {ackDeadline: 2s, maxDeliveries: 100}}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: events}
spec: {partitions: 4}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: bound}
spec:
  bindings: [{topic: {name: events}}]
  delivery: {ackDeadline: 2s, maxDeliveries: 100}
---
# For the clients of Kafka.
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: records}
spec: {partitions: 1}
