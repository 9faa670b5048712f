# A new cluster that begins with the latest backup of another one. It delivers nothing, and nothing
# expires, until `hold` is set to false.
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: restored
spec:
  replicas: 3
  restore:
    from:
      url: s3://backups/main
      endpoint: https://minio.storage:9000
      secretName: s3
    backup: latest
    hold: true
