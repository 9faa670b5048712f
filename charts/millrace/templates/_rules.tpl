{{/*
What the operator may do in the namespaces it watches: exactly what `millrace-operator rules` prints, with
the reason of each in operator/src/rules.rs.
*/}}
{{- define "millrace.rules" -}}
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
{{- end }}

{{/* Labels by which clusters allow namespaces: of all of them, or of the Role's own. */}}
{{- define "millrace.namespacesRules" -}}
- apiGroups: [""]
  resources: [namespaces]
  verbs: [list, watch]
{{- end }}
{{- define "millrace.namespaceRules" -}}
- apiGroups: [""]
  resources: [namespaces]
  verbs: [get]
{{- end }}

{{/* Cluster-wide only: without it the operator waits longer before it takes a resource for gone. */}}
{{- define "millrace.definitionRules" -}}
- apiGroups: [apiextensions.k8s.io]
  resources: [customresourcedefinitions]
  resourceNames: [brokerclusters.millrace.dev, queues.millrace.dev, topics.millrace.dev]
  verbs: [get]
{{- end }}

{{/* Cluster-wide only: without it brokers refuse tokens whose key or issuer the API server does not publish. */}}
{{- define "millrace.tokenRules" -}}
- apiGroups: [authentication.k8s.io]
  resources: [tokenreviews]
  verbs: [create]
{{- end }}

{{/* Cluster-wide only: without it brokers know no zone before Kubernetes 1.35, node ports have inside addresses, and no broker is replaced or moved by itself. */}}
{{- define "millrace.nodeRules" -}}
- apiGroups: [""]
  resources: [nodes]
  verbs: [get, list]
- apiGroups: [""]
  resources: [persistentvolumes]
  verbs: [get]
{{- end }}

{{/* Leader election, in the release's own namespace. */}}
{{- define "millrace.leaseRules" -}}
- apiGroups: [coordination.k8s.io]
  resources: [leases]
  verbs: [get, create, update]
{{- end }}
