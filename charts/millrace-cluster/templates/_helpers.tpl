{{- define "cluster.name" -}}
{{- default .Release.Name .Values.name }}
{{- end }}

{{/* What commonLabels say wins: a key twice is no YAML. Helm itself asks for `managed-by`. */}}
{{- define "cluster.labels" -}}
{{- $fixed := dict "app.kubernetes.io/managed-by" .Release.Service }}
{{- $own := dict
  "app.kubernetes.io/name" "millrace-cluster"
  "app.kubernetes.io/instance" .Release.Name
  "app.kubernetes.io/part-of" "millrace"
  "helm.sh/chart" (printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_") }}
{{- merge $fixed .Values.commonLabels $own | toYaml }}
{{- end }}

{{- define "cluster.metadata" -}}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "cluster.labels" . | nindent 2 }}
{{- with .Values.commonAnnotations }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}

{{/*
A spec without the fields that are null: the API server refuses them, or resets them with each upgrade.
*/}}
{{- define "cluster.spec" -}}
{{- $spec := deepCopy (default (dict) .) }}
{{- include "cluster.withoutNulls" $spec }}
{{- toYaml $spec }}
{{- end }}

{{/*
Sets `auth.mode` in `spec` unless it is there: a new cluster refuses strangers, and one that exists stays as it
is, so that no upgrade locks its clients out. Without an API server, as in `helm template`, every cluster is new.
*/}}
{{- define "cluster.guard" -}}
{{- $isNull := and (hasKey .spec "auth") (kindIs "invalid" .spec.auth) }}
{{- $auth := default (dict) .spec.auth }}
{{- if not (or $isNull (hasKey $auth "mode")) }}
{{- $there := lookup "millrace.dev/v1alpha1" "BrokerCluster" .root.Release.Namespace (include "cluster.name" .root) }}
{{- $mode := "Enforce" }}
{{- if $there }}
{{- $mode = dig "spec" "auth" "mode" "" $there }}
{{- end }}
{{- if $mode }}
{{- $_ := set .spec "auth" (merge (dict "mode" $mode) $auth) }}
{{- end }}
{{- end }}
{{- end }}

{{/* Changes what it is given, and prints nothing. */}}
{{- define "cluster.withoutNulls" -}}
{{- $value := . }}
{{- if kindIs "map" $value }}
{{- range $field, $inner := $value }}
{{- if kindIs "invalid" $inner }}
{{- $_ := unset $value $field }}
{{- else }}
{{- include "cluster.withoutNulls" $inner }}
{{- end }}
{{- end }}
{{- else if kindIs "slice" $value }}
{{- range $value }}
{{- include "cluster.withoutNulls" . }}
{{- end }}
{{- end }}
{{- end }}
