{{- $name := include "edgeflow.name" . }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "edgeflow.labels" (list . "cluster") | nindent 4 }}
  annotations: {{ toJson .Values.serviceAccount.annotations }}
automountServiceAccountToken: false
{{- if not .Values.existingSecret }}
{{- $old := (lookup "v1" "Secret" .Release.Namespace (include "edgeflow.secret" .)).data | default dict }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "edgeflow.secret" . }}
  labels: {{- include "edgeflow.labels" (list . "cluster") | nindent 4 }}
  annotations:
    # The volumes outlive the release, and a restore needs cluster.key.
    helm.sh/resource-policy: keep
data:
  {{- range list "coordinator" "worker" "admin" "viewer" }}
  {{ . }}: {{ get $old . | default (printf "efs1.%s" (randAlphaNum 43) | b64enc) }}
  {{- end }}
  {{- $key := randBytes 32 | replace "+" "-" | replace "/" "_" | trimSuffix "=" }}
  cluster.key: {{ get $old "cluster.key" | default (printf "efk1.%s" $key | b64enc) }}
{{- end }}
{{- if not (or .Values.state.url .Values.state.existingClaim) }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}-state
  labels: {{- include "edgeflow.labels" (list . "cluster") | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [{{ .Values.state.accessMode }}]
  resources: {requests: {storage: {{ .Values.state.size }}}}
  {{- with .Values.state.storageClass }}
  storageClassName: {{ quote . }}
  {{- end }}
{{- end }}
