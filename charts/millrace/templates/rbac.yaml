{{- if .Values.rbac.create }}
{{- $subject := dict "kind" "ServiceAccount" "name" (include "millrace.serviceAccountName" .) "namespace" .Release.Namespace }}
{{- $namespaces := include "millrace.namespaces" . | fromJsonArray }}
{{- if not $namespaces }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "millrace.clusterRoleName" . }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
rules:
  {{- include "millrace.rules" . | nindent 2 }}
  {{- include "millrace.namespacesRules" . | nindent 2 }}
  {{- include "millrace.definitionRules" . | nindent 2 }}
  {{- include "millrace.tokenRules" . | nindent 2 }}
  {{- include "millrace.nodeRules" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ include "millrace.clusterRoleName" . }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ include "millrace.clusterRoleName" . }}
subjects:
- {{- toYaml $subject | nindent 2 }}
{{- end }}
{{- range $namespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "millrace.fullname" $ }}
  namespace: {{ . }}
  labels:
    {{- include "millrace.labels" $ | nindent 4 }}
rules:
  {{- include "millrace.rules" $ | nindent 2 }}
  {{- include "millrace.namespaceRules" $ | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "millrace.fullname" $ }}
  namespace: {{ . }}
  labels:
    {{- include "millrace.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "millrace.fullname" $ }}
subjects:
- {{- toYaml $subject | nindent 2 }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "millrace.fullname" . }}-lease
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
rules:
  {{- include "millrace.leaseRules" . | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "millrace.fullname" . }}-lease
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "millrace.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "millrace.fullname" . }}-lease
subjects:
- {{- toYaml $subject | nindent 2 }}
{{- end }}
