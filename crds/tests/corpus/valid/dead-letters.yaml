apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: elsewhere
spec:
  deadLetter:
    queueRef:
      name: others
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: own
spec:
  deadLetter:
    limits:
      maxMessages: 9223372036854775807
      maxBytes: 1Ti
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: own-without-limits
spec:
  deadLetter:
    limits: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: a
spec:
  name: Orders
  deadLetter:
    queueRef:
      name: a
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: routed
spec:
  deadLetter: {topicRef: {name: amq.topic}, subject: late}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: by-subject
spec:
  deadLetter: {bySubject: true}
