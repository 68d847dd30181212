{{- range $name, $spec := .Values.jobs }}
---
apiVersion: edgeflow.io/v1
kind: StreamJob
metadata:
  name: {{ quote $name }}
  labels: {{- include "edgeflow.labels" (list $ "job") | nindent 4 }}
spec: {{- toYaml $spec | nindent 2 }}
{{- end }}
