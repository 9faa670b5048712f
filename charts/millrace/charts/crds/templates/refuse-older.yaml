{{- /*
Older definitions would drop fields of stored resources for good, `spec.auth` among them, and `helm rollback`
applies those of its revision. Kept like the definitions, so that it outlives a rollback to a chart without it.
Versions that differ only in their last number have the same definitions.
*/ -}}
{{- if ne (toString .Values.refuseOlder) "false" }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: refuse-older-definitions.millrace.dev
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
  labels:
    {{- include "crds.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - apiGroups: [apiextensions.k8s.io]
      apiVersions: [v1]
      operations: [UPDATE]
      resources: [customresourcedefinitions]
      resourceNames: [brokerclusters.millrace.dev, brokerbackups.millrace.dev, clusterlinks.millrace.dev, queuepolicies.millrace.dev, queues.millrace.dev, topics.millrace.dev]
  matchConditions:
  - name: both-have-a-version
    expression: >-
      [object, oldObject].all(it, has(it.metadata.labels) && 'app.kubernetes.io/version' in it.metadata.labels &&
      it.metadata.labels['app.kubernetes.io/version'].matches('^[0-9]{1,6}[.][0-9]{1,6}[.]'))
  variables:
  - name: wanted
    expression: string(object.metadata.labels['app.kubernetes.io/version']).split('.')
  - name: present
    expression: string(oldObject.metadata.labels['app.kubernetes.io/version']).split('.')
  validations:
  - expression: >-
      int(variables.wanted[0]) * 1000000 + int(variables.wanted[1]) >=
      int(variables.present[0]) * 1000000 + int(variables.present[1])
    message: >-
      the definitions of Millrace stay at their newer version, because older ones would drop fields of clusters,
      queues and topics; install an older operator with --set crds.enabled=false (docs/upgrading.md, "Go back")
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: refuse-older-definitions.millrace.dev
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
  labels:
    {{- include "crds.labels" . | nindent 4 }}
spec:
  policyName: refuse-older-definitions.millrace.dev
  validationActions: [Deny]
{{- end }}
