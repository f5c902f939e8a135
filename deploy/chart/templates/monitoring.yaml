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
      {{- with .Values.serviceMonitor.interval }}
      interval: {{ toYaml . }}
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
{{- $rules = $rules | replace "namespace=\"default\"" (printf "namespace=%q" .Release.Namespace) }}
{{- $rules = $rules | replace "service=\"berth-nodes\"" (printf "service=\"%s-nodes\"" $full) | replace "service=\"berth-admin\"" (printf "service=\"%s-admin\"" $full) }}
{{- $copies := min (int .Values.cluster.replicas) (int .Values.nodes.replicas) }}
{{- $rules = $rules | replace "vector(3)" (printf "vector(%d)" (int .Values.nodes.replicas)) }}
{{- $rules = $rules | replace "3 * max(berth_node_cluster_shards" (printf "%d * max(berth_node_cluster_shards" $copies) }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "berth.metadata" (dict "root" $ "component" "monitoring" "name" $full "labels" .Values.prometheusRule.labels) }}
spec:
  {{- $rules | nindent 2 }}
{{- end }}
{{- if .Values.dashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
{{ include "berth.metadata" (dict "root" $ "component" "monitoring" "name" (print $full "-dashboard") "labels" .Values.dashboard.labels "annotations" .Values.dashboard.annotations) }}
data:
  berth.json: |
    {{- .Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
