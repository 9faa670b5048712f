# error: spec.maxInFlight
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  maxInFlight: 3
---
# error: extra
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec: {}
extra: 1
---
# error: spec.bindings[0].topic.cluster
# error: spec.bindings[0].pattern
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings:
    - topic: { name: t, cluster: other }
      pattern: a
---
# error: spec.wrong
# Only the unknown field is named: the rest is not looked at.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  wrong: 1
  delivery:
    maxInFlight: 0
---
# error: status.wrong
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata:
  name: a
spec: {}
status:
  wrong: 1
---
# error: metadata.nam
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
  nam: b
spec: {}
---
# error: spec.delivery.ackdeadline
# Case matters.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  delivery:
    ackdeadline: 30s
---
# error: spec.bindings.topic
# Not a list, but first of all something with an unknown field.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  bindings: { topic: t }
