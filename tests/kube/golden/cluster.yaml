---
# Source: millrace-cluster/templates/backups.yaml
apiVersion: millrace.dev/v1alpha1
kind: BrokerBackup
metadata:
  name: "daily"
  namespace: "system"
  labels:
    app.kubernetes.io/instance: main
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: millrace-cluster
    app.kubernetes.io/part-of: millrace
    helm.sh/chart: millrace-cluster-0.5.0
    team: shop
spec:
  cluster:
    name: main
  to:
    secretName: s3
    url: s3://backups/main
---
# Source: millrace-cluster/templates/cluster.yaml
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: "main"
  namespace: "system"
  labels:
    app.kubernetes.io/instance: main
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: millrace-cluster
    app.kubernetes.io/part-of: millrace
    helm.sh/chart: millrace-cluster-0.5.0
    team: shop
spec:
  auth:
    mode: Enforce
  replicas: 3
  storage:
    size: 20Gi
---
# Source: millrace-cluster/templates/queues.yaml
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: "billing"
  namespace: "system"
  labels:
    app.kubernetes.io/instance: main
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: millrace-cluster
    app.kubernetes.io/part-of: millrace
    helm.sh/chart: millrace-cluster-0.5.0
    team: shop
spec:
  bindings:
  - topic:
      name: orders
  clusterRef:
    name: main
  limits:
    maxMessages: 5000000
---
# Source: millrace-cluster/templates/topics.yaml
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: "orders"
  namespace: "system"
  labels:
    app.kubernetes.io/instance: main
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: millrace-cluster
    app.kubernetes.io/part-of: millrace
    helm.sh/chart: millrace-cluster-0.5.0
    team: shop
spec:
  clusterRef:
    name: main
  partitions: 4
