---
# Source: millrace/templates/budget.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: main-millrace-operator
  namespace: system
  labels:
    app.kubernetes.io/name: millrace
    app.kubernetes.io/instance: main
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/part-of: millrace
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: millrace-0.5.0
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: millrace
      app.kubernetes.io/instance: main
      app.kubernetes.io/component: operator
---
# Source: millrace/templates/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: main-millrace
  namespace: system
  labels:
    app.kubernetes.io/name: millrace
    app.kubernetes.io/instance: main
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/part-of: millrace
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: millrace-0.5.0
---
# Source: millrace/templates/aggregated.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: system-main-millrace-view
  labels:
    app.kubernetes.io/name: millrace
    app.kubernetes.io/instance: main
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/part-of: millrace
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: millrace-0.5.0
    rbac.authorization.k8s.io/aggregate-to-view: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
- apiGroups: [millrace.dev]
  resources: [brokerclusters, brokerbackups, clusterlinks, queues, topics, queuepolicies]
  verbs: [get, list, watch]
- apiGroups: [millrace.dev]
  resources: [brokerclusters/status, brokerclusters/scale, brokerbackups/status, clusterlinks/status, queues/status, topics/status, queuepolicies/status]
  verbs: [get]
---
# Source: millrace/templates/aggregated.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: system-main-millrace-edit
  labels:
    app.kubernetes.io/name: millrace
    app.kubernetes.io/instance: main
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/part-of: millrace
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: millrace-0.5.0
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
- apiGroups: [millrace.dev]
  resources: [brokerclusters, brokerbackups, clusterlinks, queues, topics]
  verbs: [create, update, patch, delete, deletecollection]
- apiGroups: [millrace.dev]
  resources: [brokerclusters/scale]
  verbs: [update, patch]
---
# Source: millrace/templates/aggregated.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: system-main-millrace-admin
  labels:
    app.kubernetes.io/name: millrace
    app.kubernetes.io/instance: main
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/part-of: millrace
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: millrace-0.5.0
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
- apiGroups: [millrace.dev]
  resources: [queues/messages, topics/messages, groups/members]
  verbs: [publish, consume, browse, declare, manage]
- apiGroups: [millrace.dev]
  resources: [queuepolicies]
  verbs: [create, update, patch, delete, deletecollection]
---
# Source: millrace/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: system-main-millrace
  labels:
    app.kubernetes.io/name: millrace
    app.kubernetes.io/instance: main
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/part-of: millrace
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: millrace-0.5.0
rules:
  - apiGroups: [millrace.dev]
    resources: [brokerclusters, brokerbackups, clusterlinks]
    verbs: [get, list, watch]
  - apiGroups: [millrace.dev]
    resources: [queues, topics, queuepolicies]
    verbs: [list, watch]
  - apiGroups: [millrace.dev]
    resources: [brokerclusters/status, brokerbackups/status, clusterlinks/status, queues/status, topics/status, queuepolicies/status]
    verbs: [patch]
  - apiGroups: [millrace.dev]
    resources: [brokerclusters/finalizers]
    verbs: [update]
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [configmaps, serviceaccounts, services]
    verbs: [get, list, watch, create, patch]
  - apiGroups: [""]
    resources: [configmaps, services]
    verbs: [delete]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [get, create, patch, delete]
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, watch, patch, delete]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, watch, patch, delete]
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [create, patch]
  - apiGroups: [""]
    resources: [events]
    verbs: [list]
  - apiGroups: [authorization.k8s.io]
    resources: [localsubjectaccessreviews]
    verbs: [create]
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [list, watch]
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames: [brokerclusters.millrace.dev, queues.millrace.dev, topics.millrace.dev]
    verbs: [get]
  - apiGroups: [authentication.k8s.io]
    resources: [tokenreviews]
    verbs: [create]
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, list]
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get]
---
# Source: millrace/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: system-main-millrace
  labels:
    app.kubernetes.io/name: millrace
    app.kubernetes.io/instance: main
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/part-of: millrace
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: millrace-0.5.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: system-main-millrace
subjects:
-
  kind: ServiceAccount
  name: main-millrace
  namespace: system
---
# Source: millrace/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: main-millrace-lease
  namespace: system
  labels:
    app.kubernetes.io/name: millrace
    app.kubernetes.io/instance: main
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/part-of: millrace
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: millrace-0.5.0
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, create, update]
---
# Source: millrace/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: main-millrace-lease
  namespace: system
  labels:
    app.kubernetes.io/name: millrace
    app.kubernetes.io/instance: main
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/part-of: millrace
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: millrace-0.5.0
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: main-millrace-lease
subjects:
-
  kind: ServiceAccount
  name: main-millrace
  namespace: system
---
# Source: millrace/templates/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: main-millrace
  namespace: system
  labels:
    app.kubernetes.io/name: millrace
    app.kubernetes.io/instance: main
    app.kubernetes.io/component: operator
    app.kubernetes.io/version: "0.5.0"
    app.kubernetes.io/part-of: millrace
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: millrace-0.5.0
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: millrace
      app.kubernetes.io/instance: main
      app.kubernetes.io/component: operator
  template:
    metadata:
      labels:
        app.kubernetes.io/component: operator
        app.kubernetes.io/instance: main
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: millrace
        app.kubernetes.io/part-of: millrace
        app.kubernetes.io/version: 0.5.0
        helm.sh/chart: millrace-0.5.0
    spec:
      serviceAccountName: main-millrace
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
      - name: operator
        image: "millrace:0.5.0"
        imagePullPolicy: IfNotPresent
        command: [/millrace-operator]
        args:
        - run
        - --http-listen=0.0.0.0:8080
        - --broker-image=millrace:0.5.0
        - --lease-name=main-millrace
        - --lease-namespace=$(POD_NAMESPACE)
        env:
        - name: POD_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - name: POD_NAMESPACE
          valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
        - name: MILLRACE_LOG
          value: "info"
        ports:
        - name: http
          containerPort: 8080
        livenessProbe:
          httpGet: {path: /livez, port: http}
          periodSeconds: 10
          timeoutSeconds: 2
          failureThreshold: 6
        readinessProbe:
          httpGet: {path: /readyz, port: http}
          periodSeconds: 2
          timeoutSeconds: 2
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
          runAsNonRoot: true
          seccompProfile:
            type: RuntimeDefault
        resources:
          limits:
            memory: 256Mi
          requests:
            cpu: 10m
            memory: 64Mi
        volumeMounts:
        - name: tmp
          mountPath: /tmp
      volumes:
      - name: tmp
        emptyDir: {}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - weight: 100
            podAffinityTerm:
              topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: millrace
                  app.kubernetes.io/instance: main
                  app.kubernetes.io/component: operator
---
# Source: millrace/templates/tests/self-test.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: main-millrace-self-test
  namespace: system
  labels:
    app.kubernetes.io/component: self-test
    app.kubernetes.io/instance: main
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: millrace
    app.kubernetes.io/part-of: millrace
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: millrace-0.5.0
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "-2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
---
# Source: millrace/templates/tests/self-test.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: main-millrace-self-test
  namespace: system
  labels:
    app.kubernetes.io/component: self-test
    app.kubernetes.io/instance: main
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: millrace
    app.kubernetes.io/part-of: millrace
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: millrace-0.5.0
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "-2"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
rules:
- apiGroups: [millrace.dev]
  resources: [brokerclusters, queues]
  verbs: [get, create, delete]
- apiGroups: [""]
  resources: [persistentvolumeclaims]
  verbs: [get, delete]
---
# Source: millrace/templates/tests/self-test.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: main-millrace-self-test
  namespace: system
  labels:
    app.kubernetes.io/component: self-test
    app.kubernetes.io/instance: main
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: millrace
    app.kubernetes.io/part-of: millrace
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: millrace-0.5.0
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: main-millrace-self-test
subjects:
- kind: ServiceAccount
  name: main-millrace-self-test
  namespace: system
---
# Source: millrace/templates/tests/self-test.yaml
apiVersion: v1
kind: Pod
metadata:
  name: main-millrace-self-test
  namespace: system
  labels:
    app.kubernetes.io/component: self-test
    app.kubernetes.io/instance: main
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: millrace
    app.kubernetes.io/part-of: millrace
    app.kubernetes.io/version: 0.5.0
    helm.sh/chart: millrace-0.5.0
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  restartPolicy: Never
  serviceAccountName: main-millrace-self-test
  enableServiceLinks: false
  securityContext:
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    runAsGroup: 65532
    runAsNonRoot: true
    runAsUser: 65532
    seccompProfile:
      type: RuntimeDefault
  containers:
  - name: self-test
    image: "millrace:0.5.0"
    imagePullPolicy: IfNotPresent
    command: [/millrace-operator]
    args:
    - self-test
    - --namespace=system
    - --timeout=180s
    env:
    - name: MILLRACE_SELF_TEST_TOKEN_FILE
      value: /var/run/secrets/self-test/token
    securityContext:
      allowPrivilegeEscalation: false
      capabilities:
        drop:
        - ALL
      readOnlyRootFilesystem: true
      runAsNonRoot: true
      seccompProfile:
        type: RuntimeDefault
    resources:
      limits:
        cpu: "1"
        memory: 256Mi
      requests:
        cpu: 50m
        memory: 128Mi
    volumeMounts:
    - name: tmp
      mountPath: /tmp
    - name: token
      mountPath: /var/run/secrets/self-test
  volumes:
  - name: tmp
    emptyDir: {}
  - name: token
    projected:
      sources:
      - serviceAccountToken: {path: token, audience: millrace.dev/self-test}
