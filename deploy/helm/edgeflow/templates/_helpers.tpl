{{/* The prefix of all names. With a pool's name and a revision's hash, it must fit into a label of 63 characters. */}}
{{- define "edgeflow.name" -}}
{{- if gt (len .Release.Name) 28 }}{{ fail "the name of the release may have at most 28 characters" }}{{ end -}}
{{ .Release.Name }}
{{- end }}

{{- define "edgeflow.secret" -}}
{{ .Values.existingSecret | default (printf "%s-access" .Release.Name) }}
{{- end }}

{{/* Takes the root and the component. */}}
{{- define "edgeflow.selector" -}}
app.kubernetes.io/name: edgeflow
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "edgeflow.labels" -}}
{{ include "edgeflow.selector" . }}
app.kubernetes.io/version: {{ (first .).Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ (first .).Release.Service }}
{{- end }}

{{/* The fields that all pods have. Takes the root and the values of the component. */}}
{{- define "edgeflow.pod" -}}
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
imagePullSecrets: {{ toJson (first .).Values.imagePullSecrets }}
nodeSelector: {{ toJson (last .).nodeSelector }}
tolerations: {{ toJson (last .).tolerations }}
{{- end }}

{{/* The fields that all containers have. Takes the root and the values of the component. */}}
{{- define "edgeflow.container" -}}
{{- $root := first . -}}
image: {{ printf "%s:%s" $root.Values.image.repository ($root.Values.image.tag | default $root.Chart.AppVersion) | quote }}
imagePullPolicy: {{ $root.Values.image.pullPolicy }}
resources: {{ toJson (last .).resources }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The volumes and mounts of coordinators and workers. */}}
{{- define "edgeflow.volumes" -}}
- {name: tmp, emptyDir: {}}
{{- if not .Values.state.url }}
- name: state
  persistentVolumeClaim: {claimName: {{ .Values.state.existingClaim | default (printf "%s-state" .Release.Name) | quote }}}
{{- end }}
{{- range .Values.extraVolumes }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{- define "edgeflow.mounts" -}}
- {name: data, mountPath: /var/lib/edgeflow}
- {name: access, mountPath: /etc/edgeflow/access, readOnly: true}
- {name: tmp, mountPath: /tmp}
{{- if not .Values.state.url }}
- {name: state, mountPath: /state}
{{- end }}
{{- range .Values.extraVolumeMounts }}
- {{ toJson . }}
{{- end }}
{{- end }}

{{/* The claim of each pod's own volume. Takes the values of the storage. */}}
{{- define "edgeflow.claim" -}}
- metadata: {name: data}
  spec:
    accessModes: [ReadWriteOnce]
    resources: {requests: {storage: {{ .size }}}}
    {{- with .storageClass }}
    storageClassName: {{ quote . }}
    {{- end }}
{{- end }}
