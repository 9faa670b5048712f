# error: spec.scheduling.spread
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  scheduling: { spread: Wide }
---
# error: spec.replicas
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  replicas: 0
---
# error: spec.replicas
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  replicas: 10
---
# error: spec.image
# Neither tag nor digest.
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  image: millrace
---
# error: spec.image
# A port is no tag.
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  image: registry:5000/millrace
---
# error: spec.image
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  image: millrace@sha256:abc
---
# error: spec.image
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  image: ""
---
# error: spec.imagePullPolicy
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  imagePullPolicy: Sometimes
---
# error: spec.imagePullSecrets[1]
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  imagePullSecrets:
    - name: a
    - name: a
---
# error: spec.imagePullSecrets[0].name
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  imagePullSecrets:
    - name: A
---
# error: spec.storage.size
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  storage:
    size: 1023Mi
---
# error: spec.storage.reserve
# error: spec.storage.autoExpand.max
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  storage:
    size: 10Gi
    reserve: 10Gi
    autoExpand: { max: 9Gi }
---
# error: spec.storage.autoExpand.max
# error: spec.storage.retention.whenDeleted
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  storage:
    autoExpand: {}
    retention: { whenDeleted: Maybe }
---
# error: spec.storage.autoExpand.freePercent
# error: spec.storage.autoExpand.stepPercent
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  storage:
    autoExpand: { max: 20Gi, freePercent: 4, stepPercent: 101 }
---
# error: spec.storage.storageClassName
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  storage:
    storageClassName: ""
---
# error: spec.resources.requests.cpu
# error: spec.resources.requests.memory
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  resources:
    requests: { cpu: 2, memory: 2Gi }
    limits: { cpu: 1500m, memory: 1Gi }
---
# error: spec.resources.requests.cpu
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  resources:
    requests: { cpu: fast }
---
# error: spec.resources.requests.cpu
# error: spec.resources
# The rule cannot be evaluated, either.
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  resources:
    requests: { cpu: fast }
    limits: { cpu: 1 }
---
# error: spec.resources.limits.storage
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  resources:
    limits: { storage: 1Gi }
---
# error: spec.config.shards
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  config:
    shards: 1
---
# error: spec.config.replication
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  config:
    replication: 0
---
# error: spec.config.replication
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  config:
    replication: 6
---
# error: spec.scheduling.tolerations[0].operator
# error: spec.scheduling.tolerations[1].operator
# error: spec.scheduling.tolerations[2].effect
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  scheduling:
    tolerations:
      - value: a
      - key: b
        operator: Exists
        value: c
      - key: d
        tolerationSeconds: 5
---
# error: spec.scheduling.nodeSelector
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  scheduling:
    nodeSelector:
      k0: v
      k1: v
      k2: v
      k3: v
      k4: v
      k5: v
      k6: v
      k7: v
      k8: v
      k9: v
      k10: v
      k11: v
      k12: v
      k13: v
      k14: v
      k15: v
      k16: v
---
# error: spec.pod.labels.team
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  pod:
    labels:
      team: a b
---
# error: spec.pod.labels.example.com/team
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  pod:
    labels:
      example.com/team: aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa
---
# error: spec.shutdown.drainTimeout
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  shutdown:
    drainTimeout: 3601s
---
# error: metadata.name
# A Service of that name could not be made.
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: 7up
spec: {}
---
# error: spec.resources.limits.cpu
# error: spec.resources.requests.memory
# No pattern bounds an integer.
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  resources:
    requests: { memory: -1 }
    limits: { cpu: -1 }
---
# error: spec.storage.size
# error: spec.resources.requests.memory
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  storage: { size: 999999999999999Pi }
  resources:
    requests: { memory: 9223372036854775807 }
---
# error: spec.scheduling.tolerations[0].key
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  scheduling:
    tolerations:
      - key: a123456789012345678901234567890123456789012345678901234567890123
        operator: Exists
---
# error: spec.tenancy.allowedNamespaces.selector
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  tenancy: { allowedNamespaces: { from: Selector } }
---
# error: spec.tenancy.allowedNamespaces.selector
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  tenancy: { allowedNamespaces: { selector: { matchLabels: { team: shop } } } }
---
# error: spec.tenancy.allowedNamespaces.selector.matchExpressions[0].values
# error: spec.tenancy.allowedNamespaces.selector.matchExpressions[1].values
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  tenancy:
    allowedNamespaces:
      from: Selector
      selector:
        matchExpressions:
          - { key: team, operator: In }
          - { key: team, operator: Exists, values: [shop] }
---
# error: spec.tenancy.quotas.default.connections
# error: spec.tenancy.quotas.default.messagesPerSecond
# error: spec.tenancy.quotas.namespaces[0].name
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  tenancy:
    quotas:
      default: { messagesPerSecond: -1, connections: 0 }
      namespaces:
        - { name: Shop }
---
# error: spec.tenancy.quotas.default.bytes
# error: spec.tenancy.quotas.namespaces[0].bytes
# error: spec.tenancy.quotas.namespaces[1].bytes
# error: spec.tenancy.quotas.namespaces[2].bytes
# error: spec.tenancy.quotas.namespaces[3].bytes
# error: spec.tenancy.quotas.namespaces[4].bytes
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  tenancy:
    quotas:
      default: { bytes: 0 }
      namespaces:
        - { name: shop, bytes: 10GB }
        - { name: billing, bytes: -1Gi }
        - { name: mail, bytes: 1048575 }
        - { name: search, bytes: "500" }
        - { name: audit, bytes: 512Ki }
---
# error: spec.observability.backlog
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  observability: { backlog: Exact }
---
# error: spec.auth.mode
# error: spec.auth.sameNamespace
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  auth: { mode: Closed, sameNamespace: Maybe }
---
# error: spec.auth.oidc.issuer
# error: spec.auth.oidc.prefix
# error: spec.auth.oidc.webLogin.redirectUrl
# error: spec.auth.oidc.webLogin.sessionLifetime
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  auth:
    oidc:
      issuer: http://id.example.com
      prefix: "system:"
      webLogin: { clientId: page, redirectUrl: "https://tools.example.com", sessionLifetime: 13h }
---
# error: spec.auth.failStaticFor
# error: spec.auth.serviceAccounts.outageGrace
# error: spec.auth.serviceAccounts.audiences[0]
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  auth:
    failStaticFor: 1s
    serviceAccounts: { outageGrace: 25h, audiences: [""] }
---
# error: spec.auth.certificates[0]
# error: spec.auth.certificates[1]
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  auth:
    certificates:
      - { trustDomain: cluster.local }
      - { secretName: a, configMapName: a }
---
# error: spec.auth.certificates[0].trustDomain
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  auth:
    certificates: [{ secretName: a, trustDomain: "spiffe://a" }]
---
# error: spec.auth.deny[0]
# error: spec.auth.deny[1]
# error: spec.auth.managers[0]
# A name without its prefix would deny nobody.
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  auth:
    deny: [stolen, "jti:"]
    managers: ["jti:1"]
---
# error: spec.tls.nodes
# error: spec.networkPolicy.mode
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  tls: { nodes: Required }
  networkPolicy: { mode: Always }
---
# error: spec.networkPolicy.clients[0]
# error: spec.networkPolicy.clients[1]
# error: spec.networkPolicy.metrics[0].ipBlock.cidr
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  networkPolicy:
    mode: Managed
    clients:
      - {}
      - { podSelector: {}, ipBlock: { cidr: 10.0.0.0/8 } }
    metrics:
      - { ipBlock: { cidr: 10.0.0.0 } }
