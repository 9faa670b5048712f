apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata: {name: main, namespace: shop}
spec:
  replicas: 3                    # survives the loss of one broker
  auth: {mode: Enforce}          # clients need a token
  listeners: {ui: {port: 7074}}
  storage: {size: 2Gi}
  resources:                     # small, so that all three fit on one node
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 512Mi}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: orders, namespace: shop}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: billing, namespace: shop}
spec:
  bindings: [{topic: {name: orders}}]    # gets a copy of each order
