{{- include "berth.prepare" . }}
{{- $full := include "berth.fullname" . }}
{{- if .Values.serviceMonitor.enabled }}
# Finds the port http-admin of both Services that have one.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
{{ include "berth.metadata" (dict "root" $ "component" "monitoring" "name" $full "labels" .Values.serviceMonitor.labels) }}
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: {{ include "berth.name" . | toYaml }}
      app.kubernetes.io/instance: {{ toYaml .Release.Name }}
  endpoints:
    - port: http-admin
      path: /metrics
      {{- with include "berth.metricsAuthorization" $ }}
      {{- . | nindent 6 }}
      {{- end }}
      {{- with .Values.serviceMonitor.interval }}
      interval: {{ toYaml . }}
      {{- end }}
    {{- with .Values.gateways.adminTls.existingSecret }}
    - port: https-admin
      path: /metrics
      scheme: https
      {{- with include "berth.metricsAuthorization" $ }}
      {{- . | nindent 6 }}
      {{- end }}
      tlsConfig:
        serverName: {{ $full }}-admin.{{ $.Release.Namespace }}.svc
        ca: {secret: {name: {{ toYaml . }}, key: ca.crt}}
      {{- with $.Values.serviceMonitor.interval }}
      interval: {{ toYaml . }}
      {{- end }}
    {{- end }}
{{- end }}
{{- if .Values.prometheusRule.enabled }}
{{- /* The file is written for a release "berth" with default values, in the namespace "default", and can be used by itself. */}}
{{- $rules := .Files.Get "files/alerts.yaml" | regexFind "(?s)groups:.*" }}
{{- if .Values.connect.flows }}
{{- $flows := .Files.Get "files/connect-alerts.yaml" | regexFind "(?s)  - name: berth-connect.*" }}
{{- $rules = print $rules ($flows | replace "deploy/berth-connect" (printf "deploy/%s-connect" $full)) }}
{{- $rules = $rules | replace "service=\"berth-connect\"" (printf "service=\"%s-connect\"" $full) }}
{{- end }}
{{- if .Values.cluster.extraSeeds }}
{{- /* These two add up the metrics of all nodes. partial-alerts.yaml takes their place. */}}
{{- $rules = regexReplaceAll "      - alert: Berth(ShardsWithoutOwner|CopiesMissing)\n(        .*\n)+" $rules "" }}
{{- $rules = print $rules (.Files.Get "files/partial-alerts.yaml" | regexFind "(?s)  - name: berth-partial.*") }}
{{- end }}
{{- if or .Values.region .Values.regionFromLabel .Values.cluster.roundTrip .Values.cluster.extraSeeds }}
{{- $rules = print $rules (.Files.Get "files/region-alerts.yaml" | regexFind "(?s)  - name: berth-regions.*") }}
{{- end }}
{{- with .Values.replicate.peers }}
{{- $peers := $.Files.Get "files/replicate-alerts.yaml" | regexFind "(?s)  - name: berth-replicate.*" }}
{{- $peers = $peers | replace "< vector(1)" (printf "< %d" (len .)) }}
{{- $rules = print $rules ($peers | replace "service=\"berth-replicate\"" (printf "service=\"%s-replicate\"" $full)) }}
{{- end }}
{{- $gateways := .Values.gateways.autoscaling.enabled | ternary .Values.gateways.autoscaling.minReplicas .Values.gateways.replicas }}
{{- if eq (toString $gateways) "0" }}
{{- $rules = regexReplaceAll "      - alert: BerthGateways(Down|Missing)\n(        .*\n)+" $rules "" }}
{{- end }}
{{- $rules = $rules | replace "< 1 # gateways" (printf "< %d" (int ($gateways | default 1))) }}
{{- $scaling := .Values.nodes.autoscaling }}
{{- if $scaling.enabled }}
{{- $rules = print $rules (.Files.Get "files/autoscaling-alerts.yaml" | regexFind "(?s)  - name: berth-autoscaling.*") }}
{{- end }}
{{- $rules = $rules | replace "namespace=\"default\"" (printf "namespace=%q" .Release.Namespace) }}
{{- $rules = $rules | replace "service=\"berth-nodes\"" (printf "service=\"%s-nodes\"" $full) | replace "service=\"berth-admin\"" (printf "service=\"%s-admin\"" $full) }}
{{- $copies := min (int .Values.cluster.replicas) (int .Values.nodes.replicas) }}
{{- $rules = $rules | replace "vector(3)" (printf "vector(%d)" (int .Values.nodes.replicas)) }}
{{- $rules = $rules | replace ">= vector(12)" (printf ">= vector(%d)" (int $scaling.maxReplicas)) }}
{{- $rules = $rules | replace "3 * max(berth_node_cluster_shards" (printf "%d * max(berth_node_cluster_shards" $copies) }}
{{- /* Most rules aggregate their labels away, and Alertmanager would take the alerts of two releases for one. */}}
{{- if ne (len (regexFindAll "- alert: " $rules -1)) (len (regexFindAll "labels: \\{severity: " $rules -1)) }}
{{- fail "each alert in the chart's files needs a line that begins with `labels: {severity: `" }}
{{- end }}
{{- $rules = $rules | replace "labels: {severity: " (printf "labels: {namespace: %q, release: %q, severity: " .Release.Namespace .Release.Name) }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "berth.metadata" (dict "root" $ "component" "monitoring" "name" $full "labels" .Values.prometheusRule.labels) }}
spec:
  {{- $rules | nindent 2 }}
{{- end }}
{{- if .Values.dashboard.enabled }}
{{- $dashboard := .Files.Get "files/dashboard.json" }}
{{- if .Values.cluster.extraSeeds }}
{{- /* The first panel subtracts the owned shards of all nodes from the number of shards, but this release has only some nodes. */}}
{{- $dashboard = regexReplaceAll "\"clamp_min\\(max\\(last_over_time\\(berth_node_cluster_shards(\\{[^}]*\\}).*\"" $dashboard "\"max(berth_node_ownerless_shards${1})\"" }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
{{ include "berth.metadata" (dict "root" $ "component" "monitoring" "name" (print $full "-dashboard") "labels" .Values.dashboard.labels "annotations" .Values.dashboard.annotations) }}
data:
  berth.json: |
    {{- $dashboard | nindent 4 }}
{{- end }}
