apiVersion: millrace.dev/v1alpha1
kind: BrokerBackup
metadata: {name: once}
spec:
  cluster: {name: main}
  to: {url: "s3://backups/main", secretName: s3}
---
apiVersion: millrace.dev/v1alpha1
kind: BrokerBackup
metadata: {name: every-field}
spec:
  cluster: {name: main}
  schedule: "30 2 * * MON-FRI"
  timeZone: Europe/Berlin
  suspend: true
  keep: {last: 1000}
  timeout: 168h
  maxBytesPerSecond: 50Mi
  to: {url: "s3://backups/a/b/", endpoint: "http://[fd00::1]:9000", region: eu-central-1, workloadIdentity: true}
---
apiVersion: millrace.dev/v1alpha1
kind: BrokerBackup
metadata: {name: directory}
spec:
  cluster: {name: main}
  to: {url: "file:///backups/main", workloadIdentity: false}
---
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata: {name: restored}
spec:
  restore: {from: {url: "s3://backups", endpoint: "", secretName: s3}, backup: 0a1b/latest}
---
apiVersion: millrace.dev/v1alpha1
kind: BrokerBackup
metadata: {name: azure}
spec:
  cluster: {name: main}
  maxPackAge: 168h
  to: {url: "az://backups", endpoint: "https://a.blob.core.windows.net", workloadIdentity: true, caSecretName: ca}
---
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata: {name: restored-or-empty}
spec:
  restore: {from: {url: "gs://backups", secretName: google}, ifMissing: StartEmpty}
