# SPDX-License-Identifier: Apache-2.0
{{- $name := include "polylog.name" . }}
{{- $domain := printf "%s-nodes.%s.svc.%s" $name .Release.Namespace .Values.clusterDomain }}
{{- $host := print "$(POD_NAME)." $domain }}
{{- $isReplicated := eq (include "polylog.storage" .) "replicated" }}
{{- $settings := dict
  "storage" (include "polylog.storage" .)
  "bucket.url" .Values.bucket
  "bucket.endpoint" .Values.store.endpoint
  "bucket.region" .Values.store.region
  "bucket.log_url" (join "," .Values.logStores.urls)
  "log.format" "json"
  "shards" .Values.shards
  "cluster.bind" "0.0.0.0:7071"
  "cluster.advertise" "$(POD_IP)"
  "kafka.advertise" $host
  "rocketmq.advertise" $host
  "admin.user" .Values.admin.user }}
{{- if $isReplicated }}
{{- $peers := list }}
{{- range until (int .Values.replicated.voters) }}{{ $peers = append $peers (printf "%s-%d.%s" $name . $domain) }}{{ end }}
{{- $_ := set $settings "cluster.peers" (join "," $peers) }}
{{- $_ := set $settings "cluster.join_token_file" "/run/polylog-join/token" }}
{{- end }}
{{- $external := .Values.externalAccess | default dict }}
{{- if $external.enabled }}
{{- $_ := set $settings "config" "/run/polylog-listeners/$(POD_NAME).toml" }}
{{- /* Beside the listeners of a file, these two ports open only on request. */}}
{{- $_ := set $settings "rocketmq.grpc_bind" "0.0.0.0:8081" }}
{{- $_ := set $settings "rocketmq.vip_bind" "0.0.0.0:9874" }}
{{- end }}
{{- $sets := list (dict "name" $name "pool" "" "values" .Values) }}
{{- range $pool, $values := .Values.pools }}
{{- $_ := required (printf "Give the pool %s a firstNodeId, such as 100" $pool) $values.firstNodeId }}
{{- $own := mergeOverwrite (deepCopy $.Values) $values }}
{{- $sets = append $sets (dict "name" (printf "%s-%s" $name $pool) "pool" $pool "values" $own) }}
{{- end }}
{{- $nodeIds := list }}
{{- range $set := $sets }}
{{- $firstId := int (ternary $set.values.firstNodeId 0 (ne $set.pool "")) }}
{{- $autoscaling := $set.values.autoscaling }}
{{- range until (int (ternary $autoscaling.replicasMax $set.values.replicas $autoscaling.enabled)) }}
{{- if has (add $firstId .) $nodeIds }}{{ fail (printf "The pool %s shares a node id with other nodes: change its firstNodeId" $set.pool) }}{{ end }}
{{- $nodeIds = append $nodeIds (add $firstId .) }}
{{- end }}
{{- /* Kubernetes adds a hash to this name for a label of at most 63 characters, and otherwise starts no pod. */}}
{{- if gt (len $set.name) 52 }}{{ fail (printf "The name %s has more than 52 characters: shorten the release's or the pool's name" $set.name) }}{{ end }}
{{- if kindIs "float64" $set.values.image.tag }}{{ fail "Put image.tag in quotes" }}{{ end }}
{{- range $key, $value := $set.values.settings }}
{{- if kindIs "map" $value }}{{ fail (printf "settings.%s is nested: write each name as one key, and escape its dots in --set" $key) }}{{ end }}
{{- end }}
{{- end }}
{{- if $external.enabled }}{{ include "polylog.external" (list $ $sets) }}{{ end }}
{{- range $set := $sets }}
{{- $values := $set.values }}
{{- $hasVolume := and $isReplicated (not $set.pool) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $set.name }}
  labels: {{- include "polylog.labels" $ | nindent 4 }}
spec:
  serviceName: {{ $name }}-nodes
  {{- if not $values.autoscaling.enabled }}
  replicas: {{ $values.replicas }}
  {{- else }}
  {{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace $set.name }}
  # An upgrade that removed this field would stop all pods but one, until the autoscaler starts them again.
  replicas: {{ .spec.replicas }}
  {{- end }}
  {{- end }}
  {{- with $values.firstNodeId }}
  # A pod's index is its node id.
  ordinals: {start: {{ . }}}
  {{- end }}
  # A voter is ready only together with other voters, so a start in order would wait for ever.
  podManagementPolicy: Parallel
  # A restarted node takes its share of the shards before the next node stops.
  minReadySeconds: 15
  selector:
    matchLabels: {{- include "polylog.setLabels" (list $ $set) | nindent 6 }}
  template:
    metadata:
      labels: {{- include "polylog.setLabels" (list $ $set) | nindent 8 }}
        app.kubernetes.io/part-of: polylog
      annotations:
        {{- with $values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
        {{- if $external.enabled }}
        # A node reads its listeners at the start, so other listeners need new pods.
        checksum/listeners: {{ omit $external "annotations" | toJson | sha256sum | quote }}
        {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      # Service links would define variables that begin with POLYLOG_, and the broker reads such variables as settings.
      enableServiceLinks: false
      # A stopping node waits for RocketMQ clients, which reread their routes every 30 s.
      terminationGracePeriodSeconds: 60
      imagePullSecrets: {{- toYaml $values.image.pullSecrets | nindent 8 }}
      nodeSelector: {{- toYaml $values.nodeSelector | nindent 8 }}
      affinity: {{- toYaml ($values.affinity | default dict) | nindent 8 }}
      tolerations: {{- toYaml $values.tolerations | nindent 8 }}
      securityContext:
        runAsNonRoot: true
        {{- if not $values.openShift }}
        runAsUser: 9092
        runAsGroup: 9092
        fsGroup: 9092
        {{- end }}
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - topologyKey: {{ . }}
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "polylog.setLabels" (list $ $set) | nindent 14 }}
        {{- end }}
      containers:
        - name: polylog
          image: "{{ $values.image.repository }}:{{ $values.image.tag | default $.Chart.AppVersion }}"
          imagePullPolicy: {{ $values.image.pullPolicy }}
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
              valueFrom: {secretKeyRef: {name: {{ include "polylog.passwordSecret" $ }}, key: password}}
            {{- range $key, $value := mergeOverwrite (dict "node.pool" $set.pool) $settings $values.settings }}
            {{- if toString $value }}
            - name: POLYLOG_{{ $key | replace "." "_" | upper }}
              value: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
            {{- end }}
            {{- end }}
            {{- with $values.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          envFrom:
            {{- with $values.store.credentialsSecret }}
            - secretRef: {name: {{ . }}}
            {{- end }}
            {{- range $prefix, $secret := $values.logStores.credentialsSecrets }}
            - {prefix: {{ $prefix }}_, secretRef: {name: {{ $secret }}}}
            {{- end }}
          ports:
            - {name: cluster, containerPort: 7071}
            {{- range $name, $port := include "polylog.ports" $ | fromYaml }}
            - {name: {{ $name }}, containerPort: {{ $port }}}
            {{- end }}
          # There is no liveness probe: a restart does not cure an absent store, and a failed node exits by itself.
          # A restarted voter is ready only once it is in sync, so upgrades and evictions wait for that.
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
          resources: {{- toYaml $values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: {{ ternary "data" "scratch" $hasVolume }}, mountPath: /var/lib/polylog}
            {{- if $isReplicated }}
            - {name: join-token, mountPath: /run/polylog-join, readOnly: true}
            {{- end }}
            {{- if $external.enabled }}
            - {name: listeners, mountPath: /run/polylog-listeners, readOnly: true}
            {{- end }}
            {{- with $values.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        {{- if not $hasVolume }}
        - {name: scratch, emptyDir: {}}
        {{- end }}
        {{- if $isReplicated }}
        - {name: join-token, secret: {secretName: {{ include "polylog.joinTokenSecret" $ }}, defaultMode: 0440}}
        {{- end }}
        {{- if $external.enabled }}
        - name: listeners
          projected:
            defaultMode: 0440
            sources:
              - configMap: {name: {{ $name }}-listeners}
              {{- with $external.tlsSecret }}
              - secret: {name: {{ . }}}
              {{- end }}
        {{- end }}
        {{- with $values.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  {{- if $hasVolume }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $values.replicated.storageClass }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources: {requests: {storage: {{ $values.replicated.volumeSize | quote }}}}
  {{- end }}
{{- with $values.autoscaling }}
{{- if .enabled }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  name: {{ $set.name }}
  labels: {{- include "polylog.labels" $ | nindent 4 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: StatefulSet, name: {{ $set.name }}}
  minReplicas: {{ $values.replicas }}
  maxReplicas: {{ .replicasMax }}
  metrics:
    {{- if .loadBytes }}
    - type: Pods
      pods:
        metric: {name: polylog_cluster_load_bytes}
        target: {type: AverageValue, averageValue: {{ .loadBytes | quote }}}
    {{- else }}
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: {{ .cpuPercent }}}
    {{- end }}
  behavior:
    # The balancer needs minutes to see the effect of a change, and each stopping node hands its shards over.
    scaleUp:
      stabilizationWindowSeconds: 120
      policies: [{type: Pods, value: 2, periodSeconds: 300}]
    scaleDown:
      stabilizationWindowSeconds: 1800
      policies: [{type: Pods, value: 1, periodSeconds: 600}]
{{- end }}
{{- end }}
{{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{- include "polylog.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "polylog.nodeLabels" . | nindent 6 }}
