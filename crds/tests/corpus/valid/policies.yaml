apiVersion: millrace.dev/v1alpha1
kind: QueuePolicy
metadata: {name: everything}
spec:
  pattern: '^(?!amq\.)'
  priority: -3
  applyTo: QuorumQueues
  defaults:
    expiry: {after: 0s, action: DeadLetter}
    limits: {maxMessages: 1, maxBytes: 1Ki, overflow: DropOldest}
    delivery: {maxDeliveries: 0}
    deadLetter: {bySubject: true, subject: failed}
    unusedTTL: 1h
  ceilings: {limits: {maxBytes: 1Gi}}
---
apiVersion: millrace.dev/v1alpha1
kind: QueuePolicy
metadata: {name: groups}
spec: {pattern: "", applyTo: Groups, alerts: {oldest: 26h}}
---
apiVersion: millrace.dev/v1alpha1
kind: QueuePolicy
metadata: {name: only-errors-are-kept}
spec: {pattern: ^logs$, applyTo: Exchanges, alerts: {disabled: [Dropping]}}
