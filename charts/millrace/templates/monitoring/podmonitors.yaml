{{- $monitor := (include "millrace.monitoring" . | fromYaml).podMonitor }}
{{- if $monitor.enabled -}}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "millrace.fullname" . }}-brokers
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "millrace.monitoringLabels" . | nindent 4 }}
spec:
  namespaceSelector:
    {{- with include "millrace.namespaces" . | fromJsonArray }}
    matchNames: {{ toJson . }}
    {{- else }}
    any: true
    {{- end }}
  selector:
    matchLabels:
      app.kubernetes.io/component: broker
    matchExpressions:
    - {key: millrace.dev/cluster, operator: Exists}
  podMetricsEndpoints:
  - port: metrics
    {{- with $monitor.interval }}
    interval: {{ . }}
    {{- end }}
    # The series of a queue keep its namespace. That of the brokers is in `broker_namespace`.
    honorLabels: true
    relabelings:
    - action: replace
      sourceLabels: [__meta_kubernetes_pod_label_millrace_dev_cluster]
      targetLabel: broker_cluster
    - action: replace
      sourceLabels: [__meta_kubernetes_namespace]
      targetLabel: broker_namespace
    # The name outlasts a restart, and the address does not.
    - action: replace
      sourceLabels: [__meta_kubernetes_namespace, __meta_kubernetes_pod_name]
      separator: /
      targetLabel: instance
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "millrace.fullname" . }}-operator
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "millrace.monitoringLabels" . | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "millrace.selectorLabels" . | nindent 6 }}
  podMetricsEndpoints:
  - port: http
    {{- with $monitor.interval }}
    interval: {{ . }}
    {{- end }}
{{- end }}
