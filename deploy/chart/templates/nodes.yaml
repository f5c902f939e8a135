{{- include "berth.prepare" . }}
{{- $nodes := .Values.nodes }}
{{- $component := dict "root" . "component" "nodes" }}
{{- $name := printf "%s-nodes" (include "berth.fullname" .) }}
{{- $persistent := $nodes.persistence.enabled }}
{{- $settings := mergeOverwrite (deepCopy .Values.settings) (deepCopy $nodes.settings) }}
{{- $owned := dict "data_dir" "it is a volume" "listen" "see ipFamily" "advertise" "see ipFamily" "admin_listen" "see ipFamily" "zone" "use nodes.zone" "region" "use region" "peer" "use peer" "admin_auth" "use adminAuth" "admin_metrics_open" "use adminAuth.metricsOpen" "archive.url" "use archive.url" "archive.key_file" "use archive.keySecret" "archive.old_key_files" "use archive.oldKeySecrets" "archive.restore" "use archive.restore" "archive.restore_from" "use archive.restoreFrom" "scripts.enabled" "use scripts.enabled" "scripts.time_max" "use scripts.timeMax" "scripts.examples" "use scripts.examples" "feed" "use feed" "indexes" "use indexes" "app" "use app" "endpoints" "use endpoints" "archive.release_calls" "use archive.releaseCalls" "archive.copy" "use archive.copy" "archive.successor" "use archive.successor" }}
{{- $owned = merge $owned (dict "cluster.id" "use clusterId" "cluster.seeds" "it is the nodes' Service, and cluster.extraSeeds" "cluster.round_trip" "use cluster.roundTrip" "cluster.preferred_regions" "use cluster.preferredRegions" "cluster.expect" "use cluster.expect" "cluster.shards" "use cluster.shards" "cluster.split" "use cluster.split" "cluster.shards_per_node" "use cluster.shardsPerNode" "cluster.shard_size" "use cluster.shardSize" "cluster.replicas" "use cluster.replicas" "cluster.replace_after" "use cluster.replaceAfter" "cluster.hold_version" "use cluster.holdVersion" "cluster.successor_wait" "use nodes.successorWait" "cluster.leave_on_sigterm" "it follows nodes.persistence.enabled") }}
{{- include "berth.checkOwned" (dict "where" "nodes.settings" "settings" $settings "owned" $owned) }}
{{- include "berth.checkMemory" . }}
{{- include "berth.checkArchiveFolders" . }}
{{- include "berth.checkExtraSeeds" . }}
{{- include "berth.checkAutoscaling" . }}
{{- include "berth.checkChanges" . }}
{{- include "berth.checkBackup" . }}
{{- include "berth.checkPeers" . }}
{{- include "berth.checkPeerNames" . }}
{{- include "berth.checkRollout" . }}
{{- include "berth.checkRemoval" . }}
{{- /* A number that an earlier install has set stays set, so that later changes can be compared with it. */}}
{{- $shards := .Values.cluster.shards | default .berthInstalled.shards | int }}
# Where nodes and gateways find the nodes. It lists pods that are not ready too, because they are ready only once there is a cluster.
apiVersion: v1
kind: Service
{{ include "berth.metadata" (dict "root" $ "component" "nodes" "name" $name "annotations" $nodes.serviceAnnotations) }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "berth.selector" $component | nindent 4 }}
  ports:
    - {name: tcp-peer, port: 7400, targetPort: peer}
    - {name: http-admin, port: 7490, targetPort: admin}
---
apiVersion: v1
kind: ConfigMap
{{ include "berth.metadata" (dict "root" $ "component" "nodes" "name" $name "annotations" (include "berth.keptWithVolumes" . | fromYaml)) }}
data:
  # How many nodes a first start waits for. Outside of the pods' template, so that scaling restarts no pod.
  expect: {{ .Values.cluster.expect | default $nodes.replicas | int | quote }}
  # The chart compares later upgrades, and installs on kept volumes, with these.
  nodes: {{ include "berth.nodeCount" . | quote }}
  {{- if $nodes.autoscaling.enabled }}
  nodesMax: {{ $nodes.autoscaling.maxReplicas | quote }}
  {{- end }}
  {{- include "berth.findSpread" . }}
  {{- if .berthSpread.isStrict }}
  machines: {{ quote .berthSpread.machines }}
  {{- end }}
  shards: {{ $shards | default "auto" | quote }}
  replicas: {{ .Values.cluster.replicas | int | quote }}
---
apiVersion: apps/v1
kind: {{ ternary "StatefulSet" "Deployment" $persistent }}
{{- $checksum := ternary (dict "checksum/pods" (include "berth.nodePod" . | sha256sum)) dict $persistent }}
{{ include "berth.metadata" (dict "root" $ "component" "nodes" "name" $name "annotations" $checksum) }}
spec:
  replicas: {{ include "berth.nodeCount" . }}
  selector:
    matchLabels:
      {{- include "berth.selector" $component | nindent 6 }}
  {{- if $persistent }}
  serviceName: {{ $name }}
  # A first start needs them all at once.
  podManagementPolicy: Parallel
  {{- if semverCompare ">=1.23-0" .Capabilities.KubeVersion.Version }}
  minReadySeconds: {{ $nodes.persistence.minReadySeconds }}
  {{- end }}
  updateStrategy:
    type: {{ $nodes.persistence.updateStrategy }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $nodes.persistence.storageClassName }}
        storageClassName: {{ toYaml . }}
        {{- end }}
        resources:
          requests:
            storage: {{ $nodes.persistence.size }}
  {{- else }}
  # One by one: a new node takes over before an old one ends.
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  # Above the time in which one node hands everything over.
  progressDeadlineSeconds: {{ add $nodes.terminationGracePeriodSeconds 600 }}
  {{- end }}
  template:
    {{- include "berth.nodePod" . | include "berth.withRevision" }}
{{- if $nodes.disruptionBudget }}
---
# One at a time: a second node that goes could take the majority of a shard's copies with it.
apiVersion: {{ ternary "policy/v1" "policy/v1beta1" (semverCompare ">=1.21-0" .Capabilities.KubeVersion.Version) }}
kind: PodDisruptionBudget
{{ include "berth.metadata" (dict "root" $ "component" "nodes" "name" $name) }}
spec:
  {{- include "berth.disruptionBudget" $component | nindent 2 }}
{{- end }}
