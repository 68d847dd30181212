{{- $name := include "edgeflow.name" . }}
{{- $component := list . "worker" }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-worker
  labels: {{- include "edgeflow.labels" $component | nindent 4 }}
spec:
  clusterIP: None
  selector: {{- include "edgeflow.selector" $component | nindent 4 }}
  ports:
    - {name: http, port: 7071, targetPort: http}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-worker
  labels: {{- include "edgeflow.labels" $component | nindent 4 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "edgeflow.selector" $component | nindent 6 }}
{{- range $pool, $overrides := .Values.pools }}
{{- $values := mergeOverwrite (deepCopy $.Values.worker) ($overrides | default dict) }}
{{- $scaling := $values.autoscaling }}
{{- if and $scaling.enabled (not $.Values.operator.enabled) }}
{{- fail (printf "the pool %s has autoscaling.enabled, which needs operator.enabled" $pool) }}
{{- end }}
{{- if and $scaling.enabled $scaling.external }}
{{- fail (printf "the pool %s has both autoscaling.enabled and autoscaling.external" $pool) }}
{{- end }}
{{- if gt (int $scaling.minReplicas) (int $scaling.maxReplicas) }}
{{- fail (printf "the pool %s has more autoscaling.minReplicas than maxReplicas" $pool) }}
{{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}-worker-{{ $pool }}
  labels: {{- include "edgeflow.labels" $component | nindent 4 }}
  {{- if $scaling.enabled }}
  annotations:
    edgeflow.io/pool: {{ quote $pool }}
    edgeflow.io/slots: {{ int $values.slots | quote }}
    edgeflow.io/min-replicas: {{ int $scaling.minReplicas | quote }}
    edgeflow.io/max-replicas: {{ int $scaling.maxReplicas | quote }}
    edgeflow.io/scale-down-delay-seconds: {{ int $scaling.scaleDownDelaySeconds | quote }}
  {{- end }}
spec:
  serviceName: {{ $name }}-worker
  {{- if or $scaling.enabled $scaling.external }}
  {{- /* Kubernetes resets the field to 1 when it is removed. */}}
  {{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace (printf "%s-worker-%s" $name $pool) }}
  replicas: {{ .spec.replicas }}
  {{- end }}
  {{- else }}
  replicas: {{ $values.replicas }}
  {{- end }}
  # Surplus pods stop together, so that tasks move only once.
  podManagementPolicy: Parallel
  minReadySeconds: 2
  selector:
    matchLabels:
      {{- include "edgeflow.selector" $component | nindent 6 }}
      edgeflow.io/pool: {{ quote $pool }}
  template:
    metadata:
      labels:
        {{- include "edgeflow.labels" $component | nindent 8 }}
        edgeflow.io/pool: {{ quote $pool }}
      annotations: {{ toJson $values.podAnnotations }}
    spec:
      serviceAccountName: {{ $name }}
      terminationGracePeriodSeconds: {{ add $values.shutdownTimeoutSeconds 15 }}
      {{- include "edgeflow.pod" (list $ $values) | nindent 6 }}
      affinity: {{ toJson $values.affinity }}
      containers:
        - name: worker
          {{- include "edgeflow.container" (list $ $values) | nindent 10 }}
          command: [ef-worker]
          args:
            - --coordinator={{ $name }}.{{ $.Release.Namespace }}.svc:7070
            - --join=/etc/edgeflow/access/worker
            - --data-dir=/var/lib/edgeflow
            - --id=$(POD_NAME)
            - --data-listen=0.0.0.0:7072
            - --data-address=$(POD_IP):7072
            - --http=0.0.0.0:7071
            - --slots={{ int $values.slots }}
            - {{ printf "--memory=%s" $values.memory | quote }}
            - --shutdown-timeout={{ int $values.shutdownTimeoutSeconds }}s
            - --log-format={{ $.Values.logFormat }}
            {{- range $key, $value := merge (dict "pool" $pool) $values.labels }}
            - {{ printf "--label=%s=%s" $key $value | quote }}
            {{- end }}
            {{- if $.Values.connectorSecret }}
            - --secrets-dir=/etc/edgeflow/secrets
            {{- end }}
            {{- range $values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            {{- range $.Values.env }}
            - {{ toJson . }}
            {{- end }}
          envFrom: {{ toJson $.Values.envFrom }}
          ports:
            - {name: http, containerPort: 7071}
            - {name: exchange, containerPort: 7072}
          readinessProbe:
            httpGet: {path: /ready, port: http}
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet: {path: /health, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          volumeMounts:
            {{- include "edgeflow.mounts" $ | nindent 12 }}
            {{- if $.Values.connectorSecret }}
            - {name: secrets, mountPath: /etc/edgeflow/secrets, readOnly: true}
            {{- end }}
      volumes:
        # SQL can read a worker's files, so a worker gets no other secret than its own.
        - name: access
          secret:
            secretName: {{ include "edgeflow.secret" $ }}
            items: [{key: worker, path: worker}]
        {{- with $.Values.connectorSecret }}
        - name: secrets
          secret: {secretName: {{ quote . }}}
        {{- end }}
        {{- include "edgeflow.volumes" $ | nindent 8 }}
  volumeClaimTemplates: {{- include "edgeflow.claim" $values.storage | nindent 4 }}
{{- end }}
