# The queues and the topic that the programs in this folder use.
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: orders}
spec: {partitions: 1}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: billing}
spec:
  bindings: [{topic: {name: orders}, subject: "order.*.created"}]
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: rates}
spec: {}
