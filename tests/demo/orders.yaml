# The shop of `cargo xtask demo`: each of three queues gets a copy of every order.
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: orders}
spec:
  partitions: 1
  retention: {age: 1h}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: billing}
spec:
  bindings: [{topic: {name: orders}}]
  delivery: {maxDeliveries: 5}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: shipping}
spec:
  bindings: [{topic: {name: orders}}]
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: mails}
spec:
  bindings: [{topic: {name: orders}}]
  delivery:
    maxDeliveries: 3
    backoff: {initial: 200ms, max: 1s}
