apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: host, namespace: billing}
spec: {name: "vhost:Billing", storage: None, internal: true}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: plain}
spec: {partitions: 2}
---
apiVersion: millrace.dev/v1alpha1
kind: Topic
metadata: {name: log}
spec: {amqpStream: true, retention: {age: 168h}}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata: {name: batches}
