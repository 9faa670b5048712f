# A cluster that survives the loss of one broker: every message is on two disks of three before it is
# acknowledged. Pods prefer different nodes and zones.
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: orders
spec:
  replicas: 3
  auth: { mode: Enforce }
  storage:
    size: 20Gi
  resources:
    requests: { cpu: 100m, memory: 512Mi }
    limits: { memory: 1Gi }
