apiVersion: v1
kind: ServiceAccount
metadata: {name: billing, namespace: shop}    # may use the queues and topics of its namespace
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: billing, namespace: shop}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: billing}
  template:
    metadata:
      labels: {app.kubernetes.io/name: billing}
    spec:
      serviceAccountName: billing
      containers:
      - name: worker
        image: millrace:0.5.0
        args: [consume, queue/billing, --format=raw, --timeout=10m]
        env:
        - {name: MILLRACE_SERVER, value: "http://main.shop.svc:7070"}
        - {name: MILLRACE_NAMESPACE, value: shop}
        volumeMounts:    # every client looks for its token here
        - {name: millrace, mountPath: /var/run/secrets/millrace.dev}
      volumes:
      - name: millrace
        projected:
          sources:
          - serviceAccountToken: {path: token, audience: millrace.dev/shop/main}
