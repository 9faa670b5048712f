# error: spec.pod.env[0].name
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  # The operator's own, by a variable or a setting.
  pod:
    env: [{ name: MILLRACE_SHARDS, value: "8" }]
---
# error: spec.pod.env[0].name
# error: spec.pod.env[1].name
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  pod:
    env:
      - { name: POD_NAME, value: a }
      - { name: a-b, value: a }
---
# error: spec.pod.env[0].valueFrom
# error: spec.pod.env[1].valueFrom
# error: spec.pod.env[2]
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  pod:
    env:
      - { name: A, value: a, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
      - { name: B, valueFrom: {} }
      - { name: A, value: b }
---
# error: spec.pod.volumes[0].name
# error: spec.pod.volumes[1].name
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  pod:
    volumes:
      - { name: data, emptyDir: {} }
      - { name: millrace-next, emptyDir: {} }
---
# error: spec.pod.volumes[0]
# error: spec.pod.volumes[1]
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  # No source, and two.
  pod:
    volumes:
      - { name: a }
      - { name: b, emptyDir: {}, secret: { secretName: s } }
---
# error: spec.pod.volumes[0].hostPath
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  pod:
    volumes:
      - { name: a, hostPath: { path: / } }
---
# error: spec.pod.volumeMounts
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  pod:
    volumes: [{ name: a, emptyDir: {} }]
    volumeMounts: [{ name: b, mountPath: /b }]
---
# error: spec.pod.volumeMounts[0].mountPath
# error: spec.pod.volumeMounts[1].mountPath
# error: spec.pod.volumeMounts[2].mountPath
# error: spec.pod.volumeMounts[3].mountPath
# error: spec.pod.volumeMounts[4].mountPath
# error: spec.pod.volumeMounts[5].mountPath
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  pod:
    volumes: [{ name: a, emptyDir: {} }]
    volumeMounts:
      - { name: a, mountPath: /data/mine }
      - { name: a, mountPath: /etc }
      - { name: a, mountPath: here }
      - { name: a, mountPath: /a/../data }
      - { name: a, mountPath: / }
      - { name: a, mountPath: /etc/millrace/settings }
---
# error: spec.pod.volumes[0].emptyDir.sizeLimit
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  pod:
    volumes: [{ name: a, emptyDir: { sizeLimit: 10GB } }]
---
# error: spec.pod.securityContext.runAsUser
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  pod:
    securityContext: { runAsUser: 0 }
---
# error: spec.pod.securityContext.privileged
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  pod:
    securityContext: { privileged: true }
---
# error: spec.service.loadBalancerSourceRanges
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  service:
    loadBalancerSourceRanges: [10.0.0.0/8]
---
# error: spec.listeners.kafkanodes.service
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  listeners:
    kafkanodes: { port: 9095 }
---
# error: spec.service.type
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  service: { type: ExternalName }
---
# error: spec.scheduling.topologySpreadConstraints[0].minDomains
# error: spec.scheduling.topologySpreadConstraints[2]
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  scheduling:
    topologySpreadConstraints:
      - { maxSkew: 1, topologyKey: a, whenUnsatisfiable: ScheduleAnyway, minDomains: 2 }
      - { maxSkew: 1, topologyKey: b, whenUnsatisfiable: ScheduleAnyway }
      - { maxSkew: 2, topologyKey: b, whenUnsatisfiable: ScheduleAnyway }
---
# error: spec.scheduling.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[0].matchExpressions[0].values
# error: spec.scheduling.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[0].matchExpressions[1].values
# error: spec.scheduling.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms[0].matchExpressions[2].values
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  scheduling:
    affinity:
      nodeAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          nodeSelectorTerms:
            - matchExpressions:
                - { key: a, operator: In }
                - { key: a, operator: Exists, values: [b] }
                - { key: a, operator: Gt, values: ["1", "2"] }
---
# error: spec.scheduling.tolerations[0].operator
# error: spec.scheduling.tolerations[1].operator
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  scheduling:
    tolerations:
      - { effect: NoSchedule }
      - { key: a, operator: Exists, value: b }
---
# error: spec.scheduling.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  scheduling:
    affinity:
      nodeAffinity:
        requiredDuringSchedulingIgnoredDuringExecution: { nodeSelectorTerms: [] }
---
# error: spec.pod.sidecars
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  pod:
    sidecars: [{ name: a, image: "a:1", volumeMounts: [{ name: data, mountPath: /a }] }]
---
# error: spec.pod.sidecars
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  pod:
    sidecars: [{ name: a, image: "a:1" }]
    initContainers: [{ name: a, image: "a:1" }]
---
# error: spec.pod.initContainers[0].name
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  pod:
    initContainers: [{ name: broker, image: "a:1" }]
---
# error: spec.tls.grpc
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  tls: { grpc: Required, nodes: None }
