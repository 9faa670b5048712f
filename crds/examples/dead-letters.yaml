# Two queues that share one queue for what they cannot handle, and one that keeps its own.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: payments
spec:
  delivery:
    maxDeliveries: 3
  deadLetter:
    queueRef:
      name: to-look-at
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: refunds
spec:
  deadLetter:
    queueRef:
      name: to-look-at
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: to-look-at
spec:
  delivery:
    ackDeadline: 10m
    # However often somebody looks at a letter, it stays here.
    maxDeliveries: 0
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: mails
spec:
  deadLetter:
    # Of queue/default/mails/dead.
    limits:
      maxMessages: 10000
      maxBytes: 100Mi
