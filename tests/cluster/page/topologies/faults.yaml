# The objects of suite/page/long/faults.rs.
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: stock, namespace: shop}
spec: {partitions: 2}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: readings, namespace: shop}
spec:
  retention: {messages: 50}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: archive, namespace: shop}
spec:
  bindings: [{topic: {name: readings}}]
  limits: {maxMessages: 10}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: payouts, namespace: shop}
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: imports, namespace: shop}
spec:
  limits: {maxMessages: 20}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: refunds, namespace: shop}
spec:
  bindings: [{topic: {name: payments, namespace: finance}}]
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: payments, namespace: finance}
spec: {subscriberNamespaces: []}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: invoices, namespace: shop}
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: exports, namespace: shop}
spec:
  delivery: {ackDeadline: 1h}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: webhooks, namespace: shop}
spec:
  delivery: {maxDeliveries: 0, backoff: {initial: 1s, max: 1s}}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: reports, namespace: shop}
spec:
  alerts: {oldest: 5s}
