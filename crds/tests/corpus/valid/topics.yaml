apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: plain
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: wide
spec:
  partitions: 1024
  partitioner: Murmur2
  limits:
    maxMessageBytes: 16Mi
  dedup:
    window: 168h
  deletionPolicy: Orphan
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: retention
spec:
  clusterRef:
    name: mmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmm
  retention:
    age: 87600h
    bytes: 1
    messages: 1
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: no-retention
spec:
  retention: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: copies
spec: { replication: 5 }
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: early
spec: { durability: Replicated }
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: synced
spec: { durability: Synced }
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: forgetful
spec: { orphanTTL: 72h }
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: named
spec:
  name: Shop.Orders:OrderPlaced/größe 1%
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: longest-name
spec:
  name: xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: exchange
spec:
  storage: None
  type: Direct
  alternateRef: {name: amq.fanout}
  internal: true
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: compacted
spec:
  compaction: {tombstones: 0s, minLag: 1h, maxLag: 1h, dirtyPercent: 100}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: compacted-plainly
spec:
  compaction: {}
