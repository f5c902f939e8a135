{{- include "berth.prepare" . }}
{{- $gateways := .Values.gateways }}
{{- $component := dict "root" . "component" "gateways" }}
{{- $full := include "berth.fullname" . }}
{{- $name := printf "%s-gateways" $full }}
{{- $settings := mergeOverwrite (deepCopy .Values.settings) (deepCopy $gateways.settings) }}
{{- $owned := dict "listen" "see ipFamily" "admin_listen" "see ipFamily" "path_prefix" "use gateways.pathPrefix" "nodes" "it is the nodes' Service" "cluster_id" "use clusterId" "zone" "use gateways.zone" "region" "use region" "tls" "use gateways.tls" "peer" "use peer" "auth" "use auth" "mcp" "use mcp" "admin_auth" "use adminAuth" "admin_metrics_open" "use adminAuth.metricsOpen" }}
{{- $adminTls := not (empty $gateways.adminTls.existingSecret) }}
{{- if $adminTls }}{{ $_ := set $owned "admin_tls" "use gateways.adminTls" }}{{ end }}
{{- include "berth.checkOwned" (dict "where" "gateways.settings" "settings" $settings "owned" $owned) }}
{{- include "berth.checkPublicTls" . }}
# Where clients go.
apiVersion: v1
kind: Service
{{ include "berth.metadata" (dict "root" $ "component" "gateways" "name" $full "annotations" (include "berth.serviceAnnotations" $ | fromJson)) }}
spec:
  type: {{ $gateways.service.type }}
  {{- with $gateways.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    {{- include "berth.selector" $component | nindent 4 }}
  ports:
    - name: {{ include "berth.publicPortName" . }}
      port: {{ $gateways.service.port }}
      targetPort: public
      {{- with $gateways.service.appProtocol | default (ternary "" "HTTPS" (empty (include "berth.hasGkeRouteTls" .))) }}
      appProtocol: {{ toYaml . }}
      {{- end }}
---
# The admin ports of gateways, apart from the public one, because that may be open to the world. It lists pods that are not ready too,
# because they can tell why the cluster does not serve.
apiVersion: v1
kind: Service
{{ include "berth.metadata" (dict "root" $ "component" "gateways" "name" (print $full "-admin")) }}
spec:
  publishNotReadyAddresses: true
  selector:
    {{- include "berth.selector" $component | nindent 4 }}
  ports:
    - {name: {{ ternary "https" "http" $adminTls }}-admin, port: 8090, targetPort: admin}
---
apiVersion: apps/v1
kind: Deployment
{{ include "berth.metadata" (dict "root" $ "component" "gateways" "name" $name) }}
spec:
  {{- if $gateways.autoscaling.enabled }}
  {{- /* The present number, as in berth.nodeCount. If an upgrade dropped the field, Kubernetes would go to one pod. */}}
  {{- with dig "spec" "replicas" 0 (lookup "apps/v1" "Deployment" .Release.Namespace $name) }}
  replicas: {{ . }}
  {{- end }}
  {{- else if hasKey $gateways "replicas" }}
  replicas: {{ $gateways.replicas }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "berth.selector" $component | nindent 6 }}
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  {{- with include "berth.readinessWait" . }}
  {{- . | nindent 2 }}
  {{- end }}
  template:
    {{- include "berth.gatewayPod" . | include "berth.withRevision" }}
{{- if $gateways.disruptionBudget }}
---
apiVersion: {{ ternary "policy/v1" "policy/v1beta1" (semverCompare ">=1.21-0" .Capabilities.KubeVersion.Version) }}
kind: PodDisruptionBudget
{{ include "berth.metadata" (dict "root" $ "component" "gateways" "name" $name) }}
spec:
  {{- include "berth.disruptionBudget" $component | nindent 2 }}
{{- end }}
{{- if $gateways.autoscaling.enabled }}
---
apiVersion: {{ ternary "autoscaling/v2" "autoscaling/v2beta2" (semverCompare ">=1.23-0" .Capabilities.KubeVersion.Version) }}
kind: HorizontalPodAutoscaler
{{ include "berth.metadata" (dict "root" $ "component" "gateways" "name" $name) }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: {{ $name }}}
  minReplicas: {{ $gateways.autoscaling.minReplicas }}
  maxReplicas: {{ $gateways.autoscaling.maxReplicas }}
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: {{ $gateways.autoscaling.targetCPUUtilizationPercentage }}}
{{- end }}
