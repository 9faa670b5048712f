# A cluster for clients of Kafka and RabbitMQ. ServiceAccounts of its namespace create their topics,
# queues and exchanges themselves. Both protocols need TLS, since rights are enforced.
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: main
spec:
  replicas: 3
  auth: { mode: Enforce }
  listeners:
    kafka: { port: 9092 }
    # For clients of Kafka outside the Kubernetes cluster: they need no address but this one.
    kafkasingle: { port: 9094, advertisedHost: main.example.com }
    amqp: { port: 5672, tlsPort: 5671 }
  service: { type: LoadBalancer }
