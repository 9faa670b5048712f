# One broker for development, without authentication: see docs/start/docker.md.
services:
  millrace:
    image: millrace:0.5.0
    command: [serve, --dev, --data-dir, /data]
    env_file: broker.env
    volumes: ["data:/data"]
    ports:
    - "127.0.0.1:7070:7070"   # gRPC
    - "127.0.0.1:7074:7074"   # web UI
    - "127.0.0.1:9094:9094"   # Kafka
    - "127.0.0.1:5672:5672"   # AMQP
    - "127.0.0.1:9324:9324"   # SQS
    - "127.0.0.1:1883:1883"   # MQTT
    stop_grace_period: 30s
    healthcheck:
      test: [CMD, /millrace, list]
      interval: 5s
volumes:
  data:
