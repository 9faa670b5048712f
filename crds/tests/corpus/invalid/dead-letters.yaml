# error: spec.deadLetter.queueRef.name
# Itself.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  deadLetter:
    queueRef:
      name: a
---
# error: spec.deadLetter.limits
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  deadLetter:
    queueRef:
      name: b
    limits:
      maxMessages: 5
---
# error: spec.deadLetter.queueRef.name
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  deadLetter:
    queueRef: {}
---
# error: spec.deadLetter.limits.maxMessages
# error: spec.deadLetter.limits.maxBytes
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  deadLetter:
    limits:
      maxMessages: -1
      maxBytes: 0Ki
---
# error: spec.deadLetter.queueRef.name
# Itself, by the name that clients use.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  name: Orders
  deadLetter:
    queueRef:
      name: Orders
---
# error: spec.deadLetter.subject
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  deadLetter: {subject: late}
---
# error: spec.deadLetter.topicRef
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  deadLetter: {topicRef: {name: amq.topic}, limits: {maxMessages: 1}}
---
# error: spec.deadLetter.bySubject
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  deadLetter: {bySubject: false}
