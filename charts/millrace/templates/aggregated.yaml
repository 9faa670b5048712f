{{- if and .Values.rbac.create (ne (toString .Values.rbac.aggregate) "false") (eq .Values.watch.scope "cluster") }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "millrace.clusterRoleName" . }}-view
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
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
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "millrace.clusterRoleName" . }}-edit
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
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
{{- /* Kubernetes lets people grant only the rights that they have. */}}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "millrace.clusterRoleName" . }}-admin
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
rules:
- apiGroups: [millrace.dev]
  resources: [queues/messages, topics/messages, groups/members]
  verbs: [publish, consume, browse, declare, manage]
{{- /* A policy drops and diverts messages, so it is for those who may consume them. */}}
- apiGroups: [millrace.dev]
  resources: [queuepolicies]
  verbs: [create, update, patch, delete, deletecollection]
{{- end }}
