{{/* Name of the chart, at most 40 characters: suffixes must fit into 63. */}}
{{- define "millrace.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 40 | trimSuffix "-" }}
{{- end }}

{{/* Name of what the release makes; the release's own where that says it already. */}}
{{- define "millrace.fullname" -}}
{{- if .Values.fullnameOverride }}
{{- .Values.fullnameOverride | trunc 40 | trimSuffix "-" }}
{{- else if contains (include "millrace.name" .) .Release.Name }}
{{- .Release.Name | trunc 40 | trimSuffix "-" }}
{{- else }}
{{- printf "%s-%s" .Release.Name (include "millrace.name" .) | trunc 40 | trimSuffix "-" }}
{{- end }}
{{- end }}

{{/* Cluster-wide, so the namespace is part of it: releases of one name may live in several. */}}
{{- define "millrace.clusterRoleName" -}}
{{- printf "%s-%s" .Release.Namespace (include "millrace.fullname" .) }}
{{- end }}

{{- define "millrace.selectorLabels" -}}
app.kubernetes.io/name: {{ include "millrace.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
app.kubernetes.io/component: operator
{{- end }}

{{- define "millrace.labels" -}}
{{ include "millrace.selectorLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/part-of: millrace
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* Of the operator's pods. What podLabels say wins over commonLabels: a key twice is no YAML. */}}
{{- define "millrace.podLabels" -}}
{{- merge (dict) .Values.podLabels (include "millrace.labels" . | fromYaml) | toYaml }}
{{- end }}

{{/* Variables of the chart's own cannot be given a second time. */}}
{{- define "millrace.extraEnv" -}}
{{- range .Values.extraEnv }}
{{- if has .name (list "POD_NAME" "POD_NAMESPACE" "MILLRACE_LOG") }}
{{- fail (printf "extraEnv: %s is set by the chart%s" .name (ternary "; use log.filter" "" (eq .name "MILLRACE_LOG"))) }}
{{- end }}
{{- end }}
{{- with .Values.extraEnv }}
{{- toYaml . }}
{{- end }}
{{- end }}

{{/* Two operators on one node would go with it together. */}}
{{- define "millrace.affinity" -}}
{{- if .Values.affinity }}
{{- toYaml .Values.affinity }}
{{- else -}}
podAntiAffinity:
  preferredDuringSchedulingIgnoredDuringExecution:
  - weight: 100
    podAffinityTerm:
      topologyKey: kubernetes.io/hostname
      labelSelector:
        matchLabels:
          {{- include "millrace.selectorLabels" . | nindent 10 }}
{{- end }}
{{- end }}

{{/* Of what `helm test` makes: not to be taken for the operator's. */}}
{{- define "millrace.selfTestLabels" -}}
{{- $labels := include "millrace.labels" . | fromYaml }}
{{- set $labels "app.kubernetes.io/component" "self-test" | toYaml }}
{{- end }}

{{- define "millrace.serviceAccountName" -}}
{{- if .Values.serviceAccount.create }}
{{- default (include "millrace.fullname" .) .Values.serviceAccount.name }}
{{- else }}
{{- default "default" .Values.serviceAccount.name }}
{{- end }}
{{- end }}

{{- define "millrace.image" -}}
{{- if .Values.image.digest }}
{{- printf "%s@%s" .Values.image.repository .Values.image.digest }}
{{- else }}
{{- printf "%s:%s" .Values.image.repository (default .Chart.AppVersion .Values.image.tag) }}
{{- end }}
{{- end }}

{{/* The namespaces the operator may look into, as a JSON list; empty means all. */}}
{{- define "millrace.namespaces" -}}
{{- if eq .Values.watch.scope "cluster" }}
{{- list | toJson }}
{{- else }}
{{- default (list .Release.Namespace) .Values.watch.namespaces | toJson }}
{{- end }}
{{- end }}

{{/* Where `helm test` makes its cluster: a namespace that is watched. */}}
{{- define "millrace.selfTestNamespace" -}}
{{- $namespaces := include "millrace.namespaces" . | fromJsonArray }}
{{- if or (empty $namespaces) (has .Release.Namespace $namespaces) }}
{{- .Release.Namespace }}
{{- else }}
{{- first $namespaces }}
{{- end }}
{{- end }}

{{/*
The values, as YAML, with the defaults that chart 0.1.0 did not have: `--reuse-values` takes the defaults of the
installed chart in place of values.yaml. Otherwise a value that is missing was set to null, and stays away.
OpenShift refuses the default user and group, and assigns others.
*/}}
{{- define "millrace.values" -}}
{{- $values := deepCopy .Values }}
{{- if not (and (hasKey .Values "extraEnv") (hasKey .Values.rbac "aggregate")) }}
{{- $values = mergeOverwrite (include "millrace.laterDefaults" . | fromYaml) $values }}
{{- end }}
{{- if and (.Capabilities.APIVersions.Has "security.openshift.io/v1") $values.podSecurityContext }}
{{- range list "runAsUser" "runAsGroup" "fsGroup" }}
{{- if eq (get $values.podSecurityContext . | toString) "65532" }}
{{- $_ := unset $values.podSecurityContext . }}
{{- end }}
{{- end }}
{{- end }}
{{- toYaml $values }}
{{- end }}

{{/* The same as in values.yaml; a test compares what both render. */}}
{{- define "millrace.laterDefaults" -}}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  runAsNonRoot: true
  capabilities: {drop: [ALL]}
  seccompProfile: {type: RuntimeDefault}
selfTest:
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {cpu: "1", memory: 256Mi}
{{- end }}
