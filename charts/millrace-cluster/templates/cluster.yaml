{{- if .Values.create }}
{{- $spec := deepCopy (default (dict) .Values.cluster) }}
{{- include "cluster.guard" (dict "root" . "spec" $spec) }}
apiVersion: millrace.dev/v1alpha1
kind: BrokerCluster
metadata:
  name: {{ include "cluster.name" . | quote }}
  {{- include "cluster.metadata" . | nindent 2 }}
spec:
  {{- include "cluster.spec" $spec | nindent 2 }}
{{- end }}
