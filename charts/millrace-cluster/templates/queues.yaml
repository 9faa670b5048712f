{{- $cluster := dict "clusterRef" (dict "name" (include "cluster.name" .)) }}
{{- range $name, $spec := .Values.queues }}
---
apiVersion: millrace.dev/v1alpha1
kind: Queue
metadata:
  name: {{ $name | quote }}
  {{- include "cluster.metadata" $ | nindent 2 }}
spec:
  {{- include "cluster.spec" (merge (dict) (default (dict) $spec) $cluster) | nindent 2 }}
{{- end }}
