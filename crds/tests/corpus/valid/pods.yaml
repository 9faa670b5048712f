apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  pod:
    env:
      - { name: MILLRACE_LOG_FORMAT, value: json }
      - name: PASSWORD
        valueFrom: { secretKeyRef: { name: proxy, key: password, optional: true } }
      - name: HOST
        valueFrom: { fieldRef: { fieldPath: status.hostIP } }
    volumes:
      - { name: authorities, configMap: { name: company, defaultMode: 0444 } }
      - { name: scratch, emptyDir: { medium: Memory, sizeLimit: 64Mi } }
      - { name: nothing, emptyDir: {} }
      - name: secrets
        csi: { driver: secrets-store.csi.k8s.io, readOnly: true, volumeAttributes: { a: b } }
    volumeMounts:
      - { name: authorities, mountPath: /etc/ssl/certs, readOnly: true }
      - { name: scratch, mountPath: /scratch/a.b/..c }
    securityContext: { runAsUser: 1000680000, fsGroup: 1000680000, supplementalGroups: [7] }
    serviceAccountName: brokers
---
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  service:
    type: LoadBalancer
    annotations: { example.com/internal: "true" }
    loadBalancerSourceRanges: [10.0.0.0/8, "fd00::/8"]
---
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  scheduling:
    tolerations:
      - { key: a }
      - { key: a, value: b }
    affinity:
      nodeAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          nodeSelectorTerms:
            - matchExpressions:
                - { key: pool, operator: In, values: [brokers] }
                - { key: example.com/cores, operator: Gt, values: ["3"] }
                - { key: old, operator: DoesNotExist }
        preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 10
            preference: { matchExpressions: [{ key: disk, operator: Exists }] }
      podAntiAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector: { matchLabels: { app: database } }
            topologyKey: kubernetes.io/hostname
    topologySpreadConstraints:
      - { maxSkew: 1, topologyKey: rack, whenUnsatisfiable: DoNotSchedule, minDomains: 2 }
      - { maxSkew: 1, topologyKey: rack, whenUnsatisfiable: ScheduleAnyway }
---
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  resources:
    requests: { cpu: "0.5", memory: 1.5Gi }
    limits: { cpu: 2 }
---
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: a
spec:
  service: { loadBalancerSourceRanges: [] }
---
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata: { name: in-a-mesh }
spec:
  listeners:
    sqs: { port: 80, tlsPort: 443, tls: RequiredInEnforce, maxConnections: 10000 }
    ui: { port: 7074, payloads: false, hosts: [millrace.example], anonymous: Full }
  service: { type: NodePort, externalTrafficPolicy: Local, appProtocol: tcp }
  networkPolicy: { mode: Managed, operatorNamespace: OperatorPods, mesh: IstioAmbient }
---
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata: { name: reached-from-outside }
spec:
  listeners:
    kafka: { port: 9092, createTopics: false }
    kafkasingle: { port: 9094, advertisedHost: "2001:db8::7", advertisedPort: 443 }
    kafkanodes:
      port: 9095
      service: { type: LoadBalancer, loadBalancerSourceRanges: [192.0.2.0/24] }
      brokers: [{ ordinal: 0, advertisedHost: kafka-0.example, annotations: { a: b } }]
  tls: { extraHosts: [queues.example, 192.0.2.7] }
  tenancy: { clientObjects: { max: 0 } }
---
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: overridden
spec:
  tls: { grpc: RequiredInEnforce }
  update:
    restartAt: "2027-01-01T00:00:00Z"
    windows:
      - { schedule: "@daily", duration: 1h }
      - { schedule: "0 0/6 ? * sat", duration: 1h }
  storage: { labels: { team: shop }, annotations: { a: b }, volumeAttributesClassName: fast }
  service:
    type: LoadBalancer
    labels: { team: shop }
    loadBalancerClass: service.k8s.aws/nlb
    ipFamilyPolicy: PreferDualStack
    trafficDistribution: PreferClose
  pod:
    volumes: [{ name: shared, emptyDir: {} }]
    initContainers: [{ name: first, image: "tools:1", command: [prepare] }]
    sidecars:
      - name: logs
        image: "tools:1"
        env: [{ name: POD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }]
        resources: { limits: { cpu: 100m, memory: 64Mi } }
        volumeMounts: [{ name: shared, mountPath: /tmp }]
    envFrom: [{ secretRef: { name: proxy } }]
    dnsConfig: { options: [{ name: ndots, value: "4" }] }
    hostAliases: [{ ip: 192.0.2.1, hostnames: [bucket] }]
    runtimeClassName: gvisor
    schedulerName: other
