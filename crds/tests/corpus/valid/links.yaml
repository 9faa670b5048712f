apiVersion: millrace.dev/v1alpha1
kind: ClusterLink
metadata: {name: east}
spec:
  cluster: {name: main}
  source: {url: "https://east:7070", secretName: east}
  topics: ["shop/*"]
  queues: ["*/*"]
  followDeletions: true
  keepDeleted: 168h
  copyPolicies: false
  promote: Planned
