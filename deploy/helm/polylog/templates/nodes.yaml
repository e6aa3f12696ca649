# SPDX-License-Identifier: Apache-2.0
{{- $name := include "polylog.name" . }}
{{- $host := printf "$(POD_NAME).%s-nodes.%s.svc.%s" $name .Release.Namespace .Values.clusterDomain }}
{{- $settings := dict
  "storage" "bucket"
  "bucket.url" (required "Name the bucket: --set bucket=s3://NAME/PREFIX" .Values.bucket)
  "bucket.endpoint" .Values.store.endpoint
  "bucket.region" .Values.store.region
  "shards" .Values.shards
  "cluster.bind" "0.0.0.0:7071"
  "cluster.advertise" "$(POD_IP)"
  "kafka.advertise" $host
  "rocketmq.advertise" $host
  "admin.user" .Values.admin.user }}
# The nodes keep no data. The StatefulSet only gives the nodes stable names, and restarts one node at a time.
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "polylog.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  replicas: {{ .Values.replicas }}
  podManagementPolicy: Parallel
  # A restarted node takes its share of the shards before the next node stops.
  minReadySeconds: 15
  selector:
    matchLabels: {{- include "polylog.labels" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "polylog.labels" . | nindent 8 }}
      annotations: {{- toYaml .Values.podAnnotations | nindent 8 }}
    spec:
      serviceAccountName: {{ $name }}
      # Service links would define variables that begin with POLYLOG_, and the broker reads such variables as settings.
      enableServiceLinks: false
      # A stopping node waits for RocketMQ clients, which reread their routes every 30 s.
      terminationGracePeriodSeconds: 60
      imagePullSecrets: {{- toYaml .Values.image.pullSecrets | nindent 8 }}
      nodeSelector: {{- toYaml .Values.nodeSelector | nindent 8 }}
      tolerations: {{- toYaml .Values.tolerations | nindent 8 }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 9092
        runAsGroup: 9092
        fsGroup: 9092
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "polylog.labels" $ | nindent 14 }}
        {{- end }}
      containers:
        - name: polylog
          image: "{{ .Values.image.repository }}:{{ .Values.image.tag }}"
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: POLYLOG_NODE_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            # Kubernetes copies this label from the machine since version 1.35. Without the label, nodes have no zone.
            - name: POLYLOG_NODE_ZONE
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - name: POLYLOG_ADMIN_PASSWORD
              valueFrom: {secretKeyRef: {name: {{ include "polylog.passwordSecret" . }}, key: password}}
            {{- range $key, $value := mergeOverwrite $settings .Values.settings }}
            {{- if toString $value }}
            - name: POLYLOG_{{ $key | replace "." "_" | upper }}
              value: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
            {{- end }}
            {{- end }}
            {{- with .Values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- with .Values.store.credentialsSecret }}
          envFrom:
            - secretRef: {name: {{ . }}}
          {{- end }}
          ports:
            - {name: cluster, containerPort: 7071}
            {{- range $name, $port := include "polylog.ports" . | fromYaml }}
            - {name: {{ $name }}, containerPort: {{ $port }}}
            {{- end }}
          # There is no liveness probe: a restart does not cure an absent store, and a failed node exits by itself.
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
          resources: {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: scratch, mountPath: /var/lib/polylog}
            {{- with .Values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - {name: scratch, emptyDir: {}}
        {{- with .Values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "polylog.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "polylog.labels" . | nindent 6 }}
