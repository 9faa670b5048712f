{{/*
`monitoring` of the values, as YAML. Charts 0.1.0 and 0.2.0 did not have it, and `--reuse-values` takes their
defaults in place of values.yaml. A test compares these with values.yaml.
*/}}
{{- define "millrace.monitoring" -}}
{{- $given := .Values.monitoring | default dict }}
{{- $defaults := dict
  "podMonitor" (dict "enabled" false "interval" "30s")
  "rules" (dict "enabled" false "runbookUrl" "docs/runbooks.md" "labels" dict "alerts" dict)
  "dashboard" (dict "enabled" false "namespace" "" "annotations" dict)
}}
{{- $all := dict "labels" ($given.labels | default dict) }}
{{- range $part, $values := $defaults }}
{{- range $key, $value := get $given $part | default dict }}
{{- $_ := set $values $key $value }}
{{- end }}
{{- $_ := set $all $part $values }}
{{- end }}
{{- toYaml $all }}
{{- end }}

{{/* What `monitoring.labels` says wins over commonLabels: a key twice is no YAML. */}}
{{- define "millrace.monitoringLabels" -}}
{{- $own := (include "millrace.monitoring" . | fromYaml).labels }}
{{- merge (dict) $own (include "millrace.labels" . | fromYaml) | toYaml }}
{{- end }}
