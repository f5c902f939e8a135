{{- include "berth.prepare" . }}
{{- $scaling := .Values.nodes.autoscaling }}
{{- if $scaling.enabled }}
{{- $name := printf "%s-nodes" (include "berth.fullname" .) }}
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
{{ include "berth.metadata" (dict "root" $ "component" "nodes" "name" $name) }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: {{ ternary "StatefulSet" "Deployment" .Values.nodes.persistence.enabled }}, name: {{ $name }}}
  minReplicas: {{ $scaling.minReplicas }}
  maxReplicas: {{ $scaling.maxReplicas }}
  # Kubernetes follows the metric that asks for the most pods, and removes none while a metric is missing.
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: AverageValue, averageValue: {{ include "berth.millicores" $scaling.targetCpu }}m}
    {{- if $scaling.adapter }}
    - type: Pods
      pods:
        metric: {name: berth_node_pressure}
        target: {type: AverageValue, averageValue: "1"}
    {{- with include "berth.evictionBytes" . }}
    # 70 % of the size at which a pod is evicted.
    - type: Pods
      pods:
        metric: {name: berth_node_data_bytes}
        target: {type: AverageValue, averageValue: {{ div (mul (int64 .) 7) 10 | quote }}}
    {{- end }}
    {{- end }}
  behavior:
    # Copying to new nodes takes processor time too, which must not add further ones.
    scaleUp:
      stabilizationWindowSeconds: {{ $scaling.growAfterSeconds }}
      policies:
        - {type: Percent, value: 50, periodSeconds: {{ mul 2 $scaling.growAfterSeconds }}}
    scaleDown:
      {{- if include "berth.nodesShrink" . }}
      stabilizationWindowSeconds: {{ $scaling.shrinkAfterSeconds }}
      policies:
        - {type: Pods, value: 1, periodSeconds: {{ $scaling.shrinkAfterSeconds }}}
      {{- else }}
      selectPolicy: Disabled
      {{- end }}
{{- end }}
