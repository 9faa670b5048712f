# A worker's Deployment, for a program as in tasks/. Change the names, the image, and in two places the namespace
# (`shop`) and name (`main`) of the BrokerCluster: in MILLRACE_SERVER and in the token's audience.
apiVersion: v1
kind: ServiceAccount
metadata:
  # It may use the queues and topics of its own namespace. Others need a RoleBinding.
  name: billing
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: billing
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: billing}
  template:
    metadata:
      labels: {app.kubernetes.io/name: billing}
    spec:
      serviceAccountName: billing
      # The worker needs no token for the API server.
      automountServiceAccountToken: false
      # After SIGTERM, handlers have 25 s. Then the client needs up to 6 s to give back what is left. Raise both
      # together if handlers take longer.
      terminationGracePeriodSeconds: 35
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
      - name: worker
        # The program has to get SIGTERM: start it without a shell, or with `exec`.
        image: billing:1.0.0
        env:
        - {name: MILLRACE_SERVER, value: "http://main.shop.svc:7070"}
        # `queue/billing` then means the queue in the pod's namespace.
        - name: MILLRACE_NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        - {name: PROBE_HOST, value: "0.0.0.0"}
        ports:
        - {name: probe, containerPort: 8080}
        # A rollout stops at pods that reach no broker. As a liveness probe, this would restart all workers
        # while the brokers are away.
        readinessProbe:
          httpGet: {path: /ready, port: probe}
          periodSeconds: 5
          timeoutSeconds: 3
        volumeMounts:
        # The clients look for the token here.
        - {name: millrace, mountPath: /var/run/secrets/millrace.dev, readOnly: true}
        resources:
          requests: {cpu: 100m, memory: 128Mi}
        securityContext:
          allowPrivilegeEscalation: false
          capabilities: {drop: [ALL]}
      volumes:
      - name: millrace
        projected:
          sources:
          - serviceAccountToken: {path: token, audience: millrace.dev/shop/main}
