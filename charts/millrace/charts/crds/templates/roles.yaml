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
