# A kustomization of KEDA's own manifests, for the image that `build keda` packs.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [config/minimal]
patches:
- target: {kind: Deployment}
  patch: |
    - {op: replace, path: /spec/template/spec/containers/0/image, value: "docker.io/testbed/keda:1"}
    - {op: replace, path: /spec/template/spec/containers/0/imagePullPolicy, value: Never}
    - {op: remove, path: /spec/template/spec/containers/0/livenessProbe}
    - {op: remove, path: /spec/template/spec/containers/0/resources}
    - {op: replace, path: /spec/template/spec/containers/0/readinessProbe/initialDelaySeconds, value: 1}
- target: {kind: Deployment, name: keda-operator}
  patch: |
    - {op: add, path: /spec/template/spec/containers/0/args/-, value: --enable-webhook-patching=false}
