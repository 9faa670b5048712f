apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata: {name: main}
spec:
  replicas: 3
  storage: {size: 1Gi}
  shutdown: {drainTimeout: 10s}
  auth:
    mode: Enforce
    certificates: [{secretName: keda-tls, trustDomain: cluster.local}]
---
{apiVersion: millrace.dev/v1alpha1, kind: Queue, metadata: {name: billing}, spec: {}}
---
{apiVersion: millrace.dev/v1alpha1, kind: Queue, metadata: {name: done}, spec: {}}
---
{apiVersion: millrace.dev/v1alpha1, kind: Queue, metadata: {name: forgotten}, spec: {}}
---
{apiVersion: millrace.dev/v1alpha1, kind: Queue, metadata: {name: unused}, spec: {}}
---
{apiVersion: millrace.dev/v1alpha1, kind: Topic, metadata: {name: orders}, spec: {partitions: 2}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: billing}}
---
# Each worker takes a second for a message, and then reports it in the queue `done`.
apiVersion: apps/v1
kind: Deployment
metadata: {name: billing}
spec:
  selector: {matchLabels: {app: billing}}
  template:
    metadata: {labels: {app: billing}}
    spec:
      serviceAccountName: billing
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      initContainers:
      - name: shell
        image: docker.io/testbed/busybox:1
        command: [/bin/busybox, cp, /bin/sh, /bin/sleep, /shell]
        volumeMounts: [{name: shell, mountPath: /shell}]
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      containers:
      - name: worker
        image: IMAGE
        args: [consume, queue/billing, --format, raw, --exec, "sleep 1; /millrace publish queue/done --lines"]
        env:
        - {name: MILLRACE_SERVER, value: "http://main.shop.svc:7070"}
        - {name: MILLRACE_NAMESPACE, value: shop}
        volumeMounts:
        - {name: shell, mountPath: /bin}
        - {name: millrace, mountPath: /var/run/secrets/millrace.dev}
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
      volumes:
      - {name: shell, emptyDir: {}}
      - name: millrace
        projected: {sources: [{serviceAccountToken: {path: token, audience: millrace.dev/shop/main}}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: readers}
spec:
  selector: {matchLabels: {app: readers}}
  template:
    metadata: {labels: {app: readers}}
    spec:
      securityContext: {runAsNonRoot: true, runAsUser: 65532, seccompProfile: {type: RuntimeDefault}}
      containers:
      - name: reader
        image: docker.io/testbed/pause:1
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
