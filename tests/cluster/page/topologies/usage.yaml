# Two namespaces, of which each user may browse one.
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: orders, namespace: shop}
spec: {partitions: 2}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: billing, namespace: shop}
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: audit, namespace: shop}
spec:
  bindings: [{topic: {name: orders}}]
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: salaries, namespace: finance}
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: bonuses, namespace: finance}
spec: {}
