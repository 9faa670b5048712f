# The objects of suite/page/long/traffic.rs.
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: orders, namespace: shop}
spec: {partitions: 4}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: notices, namespace: shop}
spec: {storage: None}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: audit, namespace: shop}
spec:
  bindings: [{topic: {name: orders}}]
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: mail, namespace: shop}
spec:
  bindings: [{topic: {name: notices}, subject: mail.*}]
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: billing, namespace: shop}
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: shipping, namespace: shop}
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: clicks, namespace: shop}
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: thumbnails, namespace: shop}
spec:
  delivery: {maxDeliveries: 1}
