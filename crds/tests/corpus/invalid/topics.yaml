# error: spec.partitions
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  partitions: 0
---
# error: spec.partitions
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  partitions: 1025
---
# error: spec.partitions
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  partitions: "4"
---
# error: spec.retention.age
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  retention:
    age: 0s
---
# error: spec.retention.age
# error: spec.retention.bytes
# error: spec.retention.messages
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  retention:
    age: 87601h
    bytes: 0
    messages: 0
---
# error: spec.limits.maxMessageBytes
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  limits:
    maxMessageBytes: 17Mi
---
# error: spec.clusterRef.name
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  clusterRef:
    name: mmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmmm
---
# error: spec.dedup.window
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  dedup: { window: 999ms }
---
# error: spec.dedup.window
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  dedup: { window: 168h1s }
---
# error: spec.replication
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  replication: 0
---
# error: spec.replication
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  replication: 6
---
# error: spec.durability
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  durability: Received
---
# error: spec.orphanTTL
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec: { orphanTTL: 0s }
---
# error: spec.orphanTTL
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec: { deletionPolicy: Delete, orphanTTL: 72h }
---
# error: spec.name
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  name: ""
---
# error: spec.name
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  name: "a\nb"
---
# error: spec.name
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  name: "a\u0085b"
---
# error: spec.name
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  name: üüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüüü
---
# error: spec.storage
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  type: Direct
---
# error: spec.storage
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  storage: None
  partitions: 2
---
# error: spec.storage
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  storage: None
  retention: {age: 1h}
---
# error: spec.storage
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  storage: None
  compaction: {}
---
# error: spec.compaction.maxLag
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec:
  compaction: {minLag: 2h, maxLag: 1h}
