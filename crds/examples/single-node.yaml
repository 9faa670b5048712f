# A cluster of one broker with a disk of 20 GiB. Other fields have defaults. Clients need a token of their
# ServiceAccount, which may use the queues and topics of its own namespace.
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: main
spec:
  auth: { mode: Enforce }
  storage:
    size: 20Gi
  resources:
    requests:
      cpu: 100m
      memory: 512Mi
    limits:
      memory: 1Gi
