# Clients of AMQP 1.0 cannot ask for a limit.
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: full-jms}
spec: {limits: {maxMessages: 2}}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: full-proton}
spec: {limits: {maxMessages: 2}}
