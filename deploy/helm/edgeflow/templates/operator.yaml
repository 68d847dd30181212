{{- if .Values.operator.enabled }}
{{- $name := printf "%s-operator" (include "edgeflow.name" .) }}
{{- $values := .Values.operator }}
{{- $component := list . "operator" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "edgeflow.labels" $component | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  labels: {{- include "edgeflow.labels" $component | nindent 4 }}
rules:
  - {apiGroups: [edgeflow.io], resources: [streamjobs], verbs: [list]}
  - {apiGroups: [edgeflow.io], resources: [streamjobs/status], verbs: [patch]}
  - {apiGroups: [apps], resources: [statefulsets], verbs: [list]}
  {{- range $pool, $_ := .Values.pools }}
  - {apiGroups: [apps], resources: [statefulsets/scale], resourceNames: [{{ $.Release.Name }}-worker-{{ $pool }}], verbs: [patch]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  labels: {{- include "edgeflow.labels" $component | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace }}}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{- include "edgeflow.labels" $component | nindent 4 }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- include "edgeflow.selector" $component | nindent 6 }}
  template:
    metadata:
      labels: {{- include "edgeflow.labels" $component | nindent 8 }}
      annotations: {{ toJson $values.podAnnotations }}
    spec:
      serviceAccountName: {{ $name }}
      {{- include "edgeflow.pod" (list . $values) | nindent 6 }}
      affinity: {{ toJson $values.affinity }}
      containers:
        - name: operator
          {{- include "edgeflow.container" (list . $values) | nindent 10 }}
          command: [efctl, operator]
          args:
            - --coordinator=https://{{ .Release.Name }}.{{ .Release.Namespace }}.svc:7070
            - --release={{ .Release.Name }}
            - {{ printf "--selector=%s" $values.selector | quote }}
            - --log-format={{ .Values.logFormat }}
          env:
            - name: EFCTL_TOKEN
              valueFrom: {secretKeyRef: {name: {{ include "edgeflow.secret" . }}, key: admin}}
          volumeMounts: {{ concat (list (dict "name" "tmp" "mountPath" "/tmp")) .Values.extraVolumeMounts | toJson }}
      volumes: {{ concat (list (dict "name" "tmp" "emptyDir" dict)) .Values.extraVolumes | toJson }}
{{- else if .Values.jobs }}
{{- fail "`jobs` needs operator.enabled" }}
{{- end }}
