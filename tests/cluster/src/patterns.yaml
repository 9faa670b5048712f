# What a run works on besides, unless it begins with an older broker: a queue with order by key, and
# one with delays and priorities, whose dead letters are sent back to it.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: ordered}
spec:
  ordering: Key
  delivery:
    ackDeadline: 60s
    maxDeliveries: 2
    backoff: {initial: 20ms, max: 100ms}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: later}
spec:
  delivery:
    ackDeadline: 60s
    maxDeliveries: 2
    backoff: {initial: 20ms, max: 100ms}
