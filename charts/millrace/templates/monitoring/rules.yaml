{{- $rules := (include "millrace.monitoring" . | fromYaml).rules }}
{{- $groups := (.Files.Get "monitoring/alerts.yaml" | fromYaml).groups }}
{{- $known := dict }}
{{- range $groups }}
{{- range .alerts }}
{{- $_ := set $known .name . }}
{{- end }}
{{- end }}
{{- range $name, $given := $rules.alerts }}
{{- $alert := get $known $name }}
{{- if not $alert }}
{{- fail (printf "monitoring.rules.alerts: there is no alert %s; there are %s" $name (keys $known | sortAlpha | join ", ")) }}
{{- end }}
{{- range $key, $value := $given }}
{{- if and (eq $key "limit") (not (hasKey $alert "limit")) }}
{{- fail (printf "monitoring.rules.alerts.%s: this alert has no limit" $name) }}
{{- end }}
{{- $_ := set $alert $key $value }}
{{- end }}
{{- end }}
{{- if $rules.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "millrace.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "millrace.monitoringLabels" . | nindent 4 }}
spec:
  groups:
  {{- range $groups }}
  {{- $alerts := list }}
  {{- range .alerts }}
  {{- if dig "enabled" true . }}
  {{- $alerts = append $alerts . }}
  {{- end }}
  {{- end }}
  - name: {{ .name }}
    rules:{{ if not $alerts }} []{{ end }}
    {{- range $alerts }}
    - alert: Millrace{{ .name }}
      expr: |-
        {{- replace "$limit" (toString .limit) .expr | nindent 8 }}
      for: {{ .for }}
      labels:
        {{- merge (dict "severity" .severity) (.labels | default dict) ($rules.labels | default dict) | toYaml | nindent 8 }}
      annotations:
        summary: {{ quote .summary }}
        runbook_url: {{ printf "%s#%s" $rules.runbookUrl (.runbook | default (lower .name)) | quote }}
    {{- end }}
  {{- end }}
{{- end }}
