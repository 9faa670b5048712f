# A cluster that is backed up every hour. The Secret `s3` has the keys AWS_ACCESS_KEY_ID and
# AWS_SECRET_ACCESS_KEY.
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: main
spec:
  replicas: 3
---
apiVersion: millrace.dev/v1alpha1
kind: BrokerBackup
metadata:
  name: hourly
spec:
  cluster: {name: main}
  schedule: "0 * * * *"
  keep: {last: 24}
  to:
    url: s3://backups/main
    endpoint: https://minio.storage:9000
    secretName: s3
