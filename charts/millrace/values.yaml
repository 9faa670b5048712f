# The image of the operator and, unless a BrokerCluster names another, of the brokers.
image:
  repository: millrace
  # Default: the chart's appVersion.
  tag: ""
  # `sha256:…`; wins over the tag.
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Operator pods. One works, elected by a Lease; the others wait for it to go away. Clients with a new
# right wait while none works. With more than one, a PodDisruptionBudget lets one be evicted at a time.
replicas: 2

watch:
  # `cluster`: all namespaces, with a ClusterRole. `namespaces`: those below, with a Role in each and no
  # right outside of them.
  scope: cluster
  # With `namespaces`: default is the release's own.
  namespaces: []

# Custom resource definitions. Kept when the release is uninstalled: removing them removes every
# cluster, queue and topic. Set to false where another release, or someone else, brings them.
crds:
  enabled: true
  # A ValidatingAdmissionPolicy refuses definitions of an older version, which `helm rollback` would apply.
  refuseOlder: true
  # Others refuse a BrokerBackup or ClusterLink whose author may not read its Secret and that of its cluster.
  checkBackupAuthors: true

rbac:
  # Set to false to bind the operator's ServiceAccount to rights of your own. `helm test` brings its own.
  create: true
  # Adds clusters, backups, queues and topics to Kubernetes' own roles: `view` reads them, `edit` and `admin` also
  # write them, and `admin` has all rights to messages, so that it can grant them. Only with scope `cluster`.
  aggregate: true
serviceAccount:
  create: true
  # Default: the release's full name.
  name: ""
  annotations: {}

log:
  # tracing's filter: `info`, `debug`, `info,millrace_operator=debug`.
  filter: info

# For Prometheus and Grafana; docs/monitoring.md has the alerts. PodMonitors and rules need the definitions of
# the Prometheus operator, without which the install fails.
monitoring:
  # On each object below. Many installations take only those with a label such as `release: kube-prometheus-stack`.
  labels: {}
  # One PodMonitor for the brokers in all watched namespaces, and one for the operator.
  podMonitor:
    enabled: false
    # The alerts need at most 60s. Empty: the default of Prometheus.
    interval: 30s
  rules:
    enabled: false
    # Where your people read docs/runbooks.md. Each alert links to its section.
    runbookUrl: docs/runbooks.md
    # On each alert, for the routes of Alertmanager.
    labels: {}
    # By the name of an alert, what differs from monitoring/alerts.yaml:
    #   SlowDisk: {limit: 0.5, for: 30m, severity: critical}
    #   DeadLetters: {enabled: false}
    alerts: {}
  # A ConfigMap with the label `grafana_dashboard: "1"`, which Grafana's sidecar loads.
  dashboard:
    enabled: false
    # Default: the release's own.
    namespace: ""
    # Such as `grafana_folder`.
    annotations: {}

resources:
  requests:
    cpu: 10m
    memory: 64Mi
  limits:
    memory: 256Mi

# More environment variables of the operator, such as HTTPS_PROXY, as in a Pod.
extraEnv: []

# Of the operator's pods and of `helm test`: the `restricted` Pod Security Standard. On OpenShift, the
# id 65532 is left out. On other platforms that choose user and group themselves, set the three ids to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
# Of their containers.
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  runAsNonRoot: true
  capabilities:
    drop: [ALL]
  seccompProfile:
    type: RuntimeDefault

nodeSelector: {}
tolerations: []
# Default: operator pods prefer different nodes.
affinity: {}
topologySpreadConstraints: []
priorityClassName: ""
podLabels: {}
podAnnotations: {}
# On everything this chart makes but the definitions.
commonLabels: {}

nameOverride: ""
fullnameOverride: ""

# The pod of `helm test`, which makes a small cluster and a queue and removes them again.
selfTest:
  enabled: true
  # StorageClass of the cluster it makes. Default: the Kubernetes cluster's.
  storageClassName: ""
  timeout: 180s
  # Of that pod. The broker of its cluster has requests and limits, too, for namespaces with a quota.
  resources:
    requests:
      cpu: 50m
      memory: 128Mi
    limits:
      cpu: "1"
      memory: 256Mi
