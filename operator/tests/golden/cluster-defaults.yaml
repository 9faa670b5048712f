apiVersion: v1
kind: Secret
data:
  token: >-
    MDcwNzA3MDcwNzA3MDcwNzA3MDcwNzA3MDcwNzA3MDcwNzA3MDcwNzA3MDcwNzA3MDcwNzA3MDcwNzA3MDcwNw==
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: millrace-operator
    app.kubernetes.io/name: millrace
    millrace.dev/cluster: orders
  name: orders-control
  namespace: shop
  ownerReferences:
  - apiVersion: millrace.dev/v1alpha1
    blockOwnerDeletion: true
    controller: true
    kind: BrokerCluster
    name: orders
    uid: 11111111-2222-3333-4444-555555555555
type: Opaque
---
apiVersion: v1
kind: ServiceAccount
automountServiceAccountToken: false
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: millrace-operator
    app.kubernetes.io/name: millrace
    millrace.dev/cluster: orders
  name: orders
  namespace: shop
  ownerReferences:
  - apiVersion: millrace.dev/v1alpha1
    blockOwnerDeletion: true
    controller: true
    kind: BrokerCluster
    name: orders
    uid: 11111111-2222-3333-4444-555555555555
  annotations:
    millrace.dev/applied-hash: 366686430b9e3605
---
apiVersion: v1
kind: ConfigMap
data:
  MILLRACE_DRAIN_TIMEOUT: 120s
  MILLRACE_SHARDS: "18"
  access: "{\"mode\":\"Open\",\"modeIsAssumed\":true,\"sameNamespace\":\"Allow\",\"failStaticFor\":\"24h\",\"decisions\":\"Operator\",\"serviceAccounts\":{\"audiences\":[\"millrace.dev/shop/orders\"],\"outageGrace\":\"4h\",\"issuers\":[]},\"managers\":[],\"deny\":[],\"users\":[],\"rights\":[]}"
  feature_level_max: ""
  log: info
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: millrace-operator
    app.kubernetes.io/name: millrace
    millrace.dev/cluster: orders
  name: orders-config
  namespace: shop
  ownerReferences:
  - apiVersion: millrace.dev/v1alpha1
    blockOwnerDeletion: true
    controller: true
    kind: BrokerCluster
    name: orders
    uid: 11111111-2222-3333-4444-555555555555
  annotations:
    millrace.dev/applied-hash: a7e4cf8cbf51d815
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: millrace-operator
    app.kubernetes.io/name: millrace
    millrace.dev/cluster: orders
  name: orders-nodes
  namespace: shop
  ownerReferences:
  - apiVersion: millrace.dev/v1alpha1
    blockOwnerDeletion: true
    controller: true
    kind: BrokerCluster
    name: orders
    uid: 11111111-2222-3333-4444-555555555555
  annotations:
    millrace.dev/applied-hash: 779931cf9c08d41b
spec:
  clusterIP: None
  ports:
  - name: grpc
    port: 7070
    protocol: TCP
    targetPort: grpc
  - name: control
    port: 7071
    protocol: TCP
    targetPort: control
  - name: peer
    port: 7073
    protocol: TCP
    targetPort: peer
  - name: metrics
    port: 7072
    protocol: TCP
    targetPort: metrics
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/component: broker
    millrace.dev/cluster: orders
---
apiVersion: v1
kind: Service
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: millrace-operator
    app.kubernetes.io/name: millrace
    millrace.dev/cluster: orders
  name: orders
  namespace: shop
  ownerReferences:
  - apiVersion: millrace.dev/v1alpha1
    blockOwnerDeletion: true
    controller: true
    kind: BrokerCluster
    name: orders
    uid: 11111111-2222-3333-4444-555555555555
  annotations:
    millrace.dev/applied-hash: 19d893547eb5cc2e
spec:
  ports:
  - name: grpc
    port: 7070
    protocol: TCP
    targetPort: grpc
  selector:
    app.kubernetes.io/component: broker
    millrace.dev/cluster: orders
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: millrace-operator
    app.kubernetes.io/name: millrace
    millrace.dev/cluster: orders
  name: orders
  namespace: shop
  ownerReferences:
  - apiVersion: millrace.dev/v1alpha1
    blockOwnerDeletion: true
    controller: true
    kind: BrokerCluster
    name: orders
    uid: 11111111-2222-3333-4444-555555555555
  annotations:
    millrace.dev/applied-hash: 6cdef68f58747cbf
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/component: broker
      millrace.dev/cluster: orders
  unhealthyPodEvictionPolicy: AlwaysAllow
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  labels:
    app.kubernetes.io/component: broker
    app.kubernetes.io/instance: orders
    app.kubernetes.io/managed-by: millrace-operator
    app.kubernetes.io/name: millrace
    millrace.dev/cluster: orders
  name: orders
  namespace: shop
  ownerReferences:
  - apiVersion: millrace.dev/v1alpha1
    blockOwnerDeletion: true
    controller: true
    kind: BrokerCluster
    name: orders
    uid: 11111111-2222-3333-4444-555555555555
  annotations:
    millrace.dev/applied-hash: 1febaf855d2d909a
spec:
  persistentVolumeClaimRetentionPolicy:
    whenDeleted: Retain
    whenScaled: Retain
  podManagementPolicy: Parallel
  replicas: 1
  revisionHistoryLimit: 2
  selector:
    matchLabels:
      app.kubernetes.io/component: broker
      millrace.dev/cluster: orders
  serviceName: orders-nodes
  template:
    metadata:
      annotations:
        millrace.dev/template-hash: bb3586d0091a8283
      labels:
        app.kubernetes.io/component: broker
        app.kubernetes.io/instance: orders
        app.kubernetes.io/managed-by: millrace-operator
        app.kubernetes.io/name: millrace
        millrace.dev/cluster: orders
    spec:
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: broker
                  millrace.dev/cluster: orders
              topologyKey: kubernetes.io/hostname
            weight: 100
      automountServiceAccountToken: false
      containers:
      - args:
        - serve
        - --data-dir=/data
        - --listen=0.0.0.0:7070
        - --control-listen=0.0.0.0:7071
        - --metrics-listen=0.0.0.0:7072
        - --control-token-file=/etc/millrace/control/token
        - --cluster-id=fresh0fresh0
        - --peer-listen=0.0.0.0:7073
        - --peer-advertise=$(POD_NAME).orders-nodes.shop.svc:7073
        - --join=orders-nodes.shop.svc:7073
        command:
        - /millrace
        env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.name
        - name: MILLRACE_ZONE
          valueFrom:
            fieldRef:
              apiVersion: v1
              fieldPath: metadata.labels['topology.kubernetes.io/zone']
        - name: MILLRACE_SETTINGS_DIR
          value: /etc/millrace/settings
        envFrom:
        - configMapRef:
            name: orders-config
        image: docker.io/millrace/millrace:0.2.0
        imagePullPolicy: IfNotPresent
        livenessProbe:
          failureThreshold: 6
          httpGet:
            path: /livez
            port: metrics
          periodSeconds: 10
          timeoutSeconds: 2
        name: broker
        ports:
        - containerPort: 7070
          name: grpc
          protocol: TCP
        - containerPort: 7071
          name: control
          protocol: TCP
        - containerPort: 7073
          name: peer
          protocol: TCP
        - containerPort: 7072
          name: metrics
          protocol: TCP
        readinessProbe:
          failureThreshold: 5
          httpGet:
            path: /readyz
            port: metrics
          periodSeconds: 2
          timeoutSeconds: 2
        resources:
          limits:
            memory: 1Gi
          requests:
            cpu: 100m
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
          runAsNonRoot: true
          seccompProfile:
            type: RuntimeDefault
        startupProbe:
          failureThreshold: 60
          httpGet:
            path: /livez
            port: metrics
          periodSeconds: 2
          timeoutSeconds: 2
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - mountPath: /data
          name: data
        - mountPath: /tmp
          name: tmp
        - mountPath: /etc/millrace/control
          name: control
          readOnly: true
        - mountPath: /etc/millrace/settings
          name: settings
          readOnly: true
      enableServiceLinks: false
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: orders
      terminationGracePeriodSeconds: 135
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/component: broker
            millrace.dev/cluster: orders
        maxSkew: 1
        topologyKey: topology.kubernetes.io/zone
        whenUnsatisfiable: ScheduleAnyway
      volumes:
      - emptyDir: {}
        name: tmp
      - name: control
        secret:
          defaultMode: 288
          items:
          - key: token
            path: token
          secretName: orders-control
      - name: settings
        projected:
          defaultMode: 420
          sources:
          - configMap:
              items:
              - key: access
                path: access
              - key: feature_level_max
                path: feature_level_max
              - key: log
                path: log
              name: orders-config
          - downwardAPI:
              items:
              - fieldRef:
                  apiVersion: v1
                  fieldPath: metadata.annotations['millrace.dev/volume-id']
                path: volume_id
              - fieldRef:
                  apiVersion: v1
                  fieldPath: metadata.annotations['millrace.dev/zone']
                path: zone
  updateStrategy:
    type: OnDelete
  volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      annotations:
        millrace.dev/cluster-id: fresh0fresh0
      labels:
        app.kubernetes.io/component: broker
        app.kubernetes.io/instance: orders
        app.kubernetes.io/managed-by: millrace-operator
        app.kubernetes.io/name: millrace
        millrace.dev/cluster: orders
      name: data
    spec:
      accessModes:
      - ReadWriteOnce
      resources:
        requests:
          storage: 10Gi
