# error: spec.to
apiVersion: millrace.dev/v1alpha1
kind: BrokerBackup
metadata: {name: nowhere}
spec:
  cluster: {name: main}
---
# error: spec.cluster.namespace
apiVersion: millrace.dev/v1alpha1
kind: BrokerBackup
metadata: {name: other-namespace}
spec:
  cluster: {name: main, namespace: infra}
  to: {url: "s3://backups/main", secretName: s3}
---
# error: spec.to.secretName
apiVersion: millrace.dev/v1alpha1
kind: BrokerBackup
metadata: {name: no-login}
spec:
  cluster: {name: main}
  to: {url: "s3://backups/main"}
---
# error: spec.to.secretName
apiVersion: millrace.dev/v1alpha1
kind: BrokerBackup
metadata: {name: two-logins}
spec:
  cluster: {name: main}
  to: {url: "s3://backups/main", secretName: s3, workloadIdentity: true}
---
# error: spec.to.url
apiVersion: millrace.dev/v1alpha1
kind: BrokerBackup
metadata: {name: password-in-url}
spec:
  cluster: {name: main}
  to: {url: "s3://me:secret@backups/main", secretName: s3}
---
# error: spec.to.endpoint
apiVersion: millrace.dev/v1alpha1
kind: BrokerBackup
metadata: {name: password-in-endpoint}
spec:
  cluster: {name: main}
  to: {url: "s3://backups", endpoint: "https://me:secret@s3", secretName: s3}
---
# error: spec.schedule
# error: spec.keep.last
# error: spec.timeout
# error: spec.maxBytesPerSecond
apiVersion: millrace.dev/v1alpha1
kind: BrokerBackup
metadata: {name: bounds}
spec:
  cluster: {name: main}
  to: {url: "s3://backups/main", secretName: s3}
  schedule: "61 * * * *"
  keep: {last: 0}
  timeout: 1s
  maxBytesPerSecond: 1Ki
---
# error: spec.restore.backup
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata: {name: bad-choice}
spec:
  restore: {from: {url: "s3://backups", secretName: s3}, backup: a/b/c}
---
# error: spec.to.url
# error: spec.to.endpoint
apiVersion: millrace.dev/v1alpha1
kind: BrokerBackup
metadata: {name: azure-like-s3}
spec:
  cluster: {name: main}
  to: {url: "az://backups", secretName: azure, kmsKeyId: alias/backups}
---
# error: spec.restore.ifMissing
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata: {name: named-or-empty}
spec:
  restore: {from: {url: "s3://backups", secretName: s3}, backup: a/latest, ifMissing: StartEmpty}
