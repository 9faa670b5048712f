apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: grouped}
spec: {ordering: Key}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: work}
spec: {}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: small}
spec: {limits: {maxMessages: 1}}
