# error: spec.applyTo
apiVersion: millrace.dev/v1alpha1
kind: QueuePolicy
metadata: {name: limits-of-groups}
spec: {pattern: a, applyTo: Groups, ceilings: {}}
---
# error: spec.ceilings
apiVersion: millrace.dev/v1alpha1
kind: QueuePolicy
metadata: {name: no-limit}
spec: {pattern: a, ceilings: {limits: {overflow: Reject}}}
---
# error: spec.applyTo
apiVersion: millrace.dev/v1alpha1
kind: QueuePolicy
metadata: {name: defaults-of-exchanges}
spec: {pattern: a, applyTo: Exchanges, defaults: {}}
