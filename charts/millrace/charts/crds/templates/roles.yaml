{{- /*
Rights to messages, for RoleBindings. None is part of `view` or `edit`: whoever may write the YAML of a queue
may not read its messages by that. Kept like the definitions, because clients use them without the operator.
*/ -}}
{{- $verbs := dict
  "millrace-publisher" (list "publish")
  "millrace-consumer" (list "consume" "browse")
  "millrace-browser" (list "browse")
  "millrace-declarer" (list "browse" "declare")
  "millrace-manager" (list "browse" "manage") }}
{{- range $name, $verbs := $verbs }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
  labels:
    {{- include "crds.labels" $ | nindent 4 }}
rules:
- apiGroups: [millrace.dev]
  resources: [queues/messages, topics/messages, groups/members]
  verbs: {{ toJson $verbs }}
{{- end }}
---
{{- /* What `kubectl millrace` needs in the namespace of a cluster. It gives no right to messages. */}}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: millrace-guest
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
  labels:
    {{- include "crds.labels" $ | nindent 4 }}
rules:
- apiGroups: [millrace.dev]
  resources: [brokerclusters]
  verbs: [get, list]
- apiGroups: [""]
  resources: [pods]
  verbs: [list]
- apiGroups: [""]
  resources: [pods/portforward]
  verbs: [get, create]
{{- /*
A BrokerBackup makes the operator use a Secret, and sends all messages of a cluster to a place that its author
chooses. The control token allows the same, so the author has to be able to read both Secrets.
A ClusterLink sends its Secret to such a place.
*/}}
{{- if ne (toString .Values.checkBackupAuthors) "false" }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: backup-authors.millrace.dev
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
  labels:
    {{- include "crds.labels" $ | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - apiGroups: [millrace.dev]
      apiVersions: ["*"]
      operations: [CREATE, UPDATE]
      resources: [brokerbackups]
  matchConditions:
  - name: source-target-or-retention-changes
    expression: >-
      oldObject == null || object.spec.cluster != oldObject.spec.cluster || object.spec.to != oldObject.spec.to ||
      (has(object.spec.keep) && (!has(oldObject.spec.keep) || object.spec.keep != oldObject.spec.keep))
  validations:
  - expression: >-
      authorizer.group('').resource('secrets').namespace(request.namespace)
      .name(object.spec.cluster.name + '-control').check('get').allowed()
    reason: Forbidden
    messageExpression: >-
      'a backup has all messages of the cluster, so its author needs the right to get the Secret ' +
      object.spec.cluster.name + '-control'
  - expression: >-
      !has(object.spec.to.secretName) || authorizer.group('').resource('secrets').namespace(request.namespace)
      .name(object.spec.to.secretName).check('get').allowed()
    reason: Forbidden
    message: the author of a BrokerBackup needs the right to get the Secret in spec.to.secretName
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: backup-authors.millrace.dev
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
  labels:
    {{- include "crds.labels" $ | nindent 4 }}
spec:
  policyName: backup-authors.millrace.dev
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: link-authors.millrace.dev
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
  labels:
    {{- include "crds.labels" $ | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - apiGroups: [millrace.dev]
      apiVersions: ["*"]
      operations: [CREATE, UPDATE]
      resources: [clusterlinks]
  matchConditions:
  - name: spec-changes
    expression: oldObject == null || object.spec != oldObject.spec
  validations:
  - expression: >-
      authorizer.group('').resource('secrets').namespace(request.namespace)
      .name(object.spec.cluster.name + '-control').check('get').allowed()
    reason: Forbidden
    messageExpression: >-
      'a link writes to all namespaces of the cluster, so its author needs the right to get the Secret ' +
      object.spec.cluster.name + '-control'
  - expression: >-
      !has(object.spec.source.secretName) || authorizer.group('').resource('secrets').namespace(request.namespace)
      .name(object.spec.source.secretName).check('get').allowed()
    reason: Forbidden
    message: the author of a ClusterLink needs the right to get the Secret in spec.source.secretName
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: link-authors.millrace.dev
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
  labels:
    {{- include "crds.labels" $ | nindent 4 }}
spec:
  policyName: link-authors.millrace.dev
  validationActions: [Deny]
{{- end }}
