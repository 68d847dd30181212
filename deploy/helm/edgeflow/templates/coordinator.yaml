{{- $name := include "edgeflow.name" . }}
{{- $values := .Values.coordinator }}
{{- $component := list . "coordinator" }}
# Any ready coordinator answers, and forwards to the leader.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{- include "edgeflow.labels" (list . "api") | nindent 4 }}
  annotations: {{ toJson $values.service.annotations }}
spec:
  type: {{ $values.service.type }}
  selector: {{- include "edgeflow.selector" $component | nindent 4 }}
  ports:
    - {name: grpc, port: 7070, targetPort: grpc}
    - {name: https, port: 7071, targetPort: https}
---
# Coordinators must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-coordinator
  labels: {{- include "edgeflow.labels" $component | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "edgeflow.selector" $component | nindent 4 }}
  ports:
    - {name: grpc, port: 7070, targetPort: grpc}
    - {name: https, port: 7071, targetPort: https}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-coordinator
  labels: {{- include "edgeflow.labels" $component | nindent 4 }}
spec:
  serviceName: {{ $name }}-coordinator
  replicas: {{ $values.replicas }}
  # None is ready until a majority runs.
  podManagementPolicy: Parallel
  minReadySeconds: 2
  selector:
    matchLabels: {{- include "edgeflow.selector" $component | nindent 6 }}
  template:
    metadata:
      labels: {{- include "edgeflow.labels" $component | nindent 8 }}
      annotations: {{ toJson $values.podAnnotations }}
    spec:
      serviceAccountName: {{ $name }}
      {{- include "edgeflow.pod" (list . $values) | nindent 6 }}
      {{- if $values.affinity }}
      affinity: {{ toJson $values.affinity }}
      {{- else }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "edgeflow.selector" $component | nindent 20 }}
      {{- end }}
      containers:
        - name: coordinator
          {{- include "edgeflow.container" (list . $values) | nindent 10 }}
          command: [ef-coordinator]
          args:
            - --data-dir=/var/lib/edgeflow
            - {{ printf "--state=%s" (.Values.state.url | default "/state") | quote }}
            - --listen=0.0.0.0:7070
            - --http=0.0.0.0:7071
            - --id=$(POD_NAME)
            - --advertise=$(POD_NAME).{{ $name }}-coordinator.{{ .Release.Namespace }}.svc:7070
            - --founder={{ $name }}-coordinator-0
            - --peer={{ $name }}.{{ .Release.Namespace }}.svc:7070
            - --join=/etc/edgeflow/access/coordinator
            - --access-secrets=/etc/edgeflow/access
            - --log-format={{ .Values.logFormat }}
            {{- $service := printf "%s.%s" $name .Release.Namespace }}
            {{- range concat (list $name $service (printf "%s.svc" $service)) $values.hosts }}
            - {{ printf "--name=%s" . | quote }}
            {{- end }}
            {{- range $values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - name: EDGEFLOW_RESTORE
              valueFrom: {configMapKeyRef: {name: {{ $name }}-restore, key: key, optional: true}}
            # For `kubectl exec … -- efctl`.
            - {name: EFCTL_COORDINATOR, value: /var/lib/edgeflow}
            {{- range .Values.env }}
            - {{ toJson . }}
            {{- end }}
          envFrom: {{ toJson .Values.envFrom }}
          ports:
            - {name: grpc, containerPort: 7070}
            - {name: https, containerPort: 7071}
          startupProbe:
            httpGet: {path: /health, port: https, scheme: HTTPS}
            periodSeconds: 1
            timeoutSeconds: 5
            failureThreshold: 600
          readinessProbe:
            httpGet: {path: /ready, port: https, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /health, port: https, scheme: HTTPS}
            timeoutSeconds: 5
            failureThreshold: 6
          volumeMounts: {{- include "edgeflow.mounts" . | nindent 12 }}
      volumes:
        - name: access
          secret: {secretName: {{ include "edgeflow.secret" . }}}
        {{- include "edgeflow.volumes" . | nindent 8 }}
  volumeClaimTemplates: {{- include "edgeflow.claim" $values.storage | nindent 4 }}
{{- if $values.restore }}
---
# Each start of a container reads this. A rolling update would never reach the first pod, because no pod is ready.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-restore
  labels: {{- include "edgeflow.labels" $component | nindent 4 }}
data:
  key: /etc/edgeflow/access/cluster.key
{{- end }}
{{- if gt (int $values.replicas) 1 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-coordinator
  labels: {{- include "edgeflow.labels" $component | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "edgeflow.selector" $component | nindent 6 }}
{{- end }}
