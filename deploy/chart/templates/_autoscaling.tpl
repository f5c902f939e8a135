{{/*
The number of nodes under an autoscaler, and the limits that it may have. berth.prepare has set nodes.replicas to its minimum.
*/}}

{{/*
The number of pods to render. With an autoscaler it is the present one, so that an upgrade removes none. Leaving the field out would not do:
Helm would then delete it, and Kubernetes would go to one pod. It stays so even outside new limits, which the autoscaler then enforces,
because Helm 4 fails when it changes a field that the autoscaler has set.
*/}}
{{- define "berth.nodeCount" -}}
{{- $scaling := .Values.nodes.autoscaling -}}
{{- if $scaling.enabled -}}
{{- include "berth.findInstalled" . -}}
{{- $present := int .berthInstalled.nodes -}}
{{- if and .berthInstalled.running $present }}{{ $present }}{{ else }}{{ max $present $scaling.minReplicas | min $scaling.maxReplicas }}{{ end -}}
{{- else -}}
{{- .Values.nodes.replicas -}}
{{- end -}}
{{- end -}}

{{/* Not empty if the autoscaler may remove nodes. One with a volume ends without draining, and a single copy survives no failed drain. */}}
{{- define "berth.nodesShrink" -}}
{{- $nodes := .Values.nodes -}}
{{- if and $nodes.autoscaling.adapter (not $nodes.persistence.enabled) (gt (int .Values.cluster.replicas) 1) }}true{{ end -}}
{{- end -}}

{{/* Takes a quantity of processor time, and gives it in thousandths of a core. */}}
{{- define "berth.millicores" -}}
{{- $text := toString . -}}
{{- mulf (float64 (trimSuffix "m" $text)) (ternary 1 1000 (hasSuffix "m" $text)) | addf 0.5 | floor | int64 -}}
{{- end -}}

{{/* The bytes of data at which Kubernetes evicts a node, if there is such a limit. */}}
{{- define "berth.evictionBytes" -}}
{{- $nodes := .Values.nodes -}}
{{- $least := 0 -}}
{{- if not $nodes.persistence.enabled -}}
{{- range list $nodes.ephemeralSize (dig "limits" "ephemeral-storage" "" ($nodes.resources | default dict)) -}}
{{- with include "berth.bytes" . | int64 }}{{ $least = min . ($least | default .) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- with $least }}{{ . }}{{ end -}}
{{- end -}}

{{- define "berth.checkAutoscaling" -}}
{{- include "berth.findInstalled" . -}}
{{- $installed := .berthInstalled -}}
{{- $present := int $installed.nodes -}}
{{- $cluster := .Values.cluster -}}
{{- $scaling := .Values.nodes.autoscaling -}}
{{- $least := int $scaling.minReplicas -}}
{{- $most := int $scaling.maxReplicas -}}
{{- if $scaling.enabled -}}
{{- if semverCompare "<1.23-0" .Capabilities.KubeVersion.Version -}}
{{- fail "nodes.autoscaling.enabled: this needs Kubernetes 1.23 or later" -}}
{{- end -}}
{{- if lt (include "berth.millicores" $scaling.targetCpu | int) 1 -}}
{{- fail (printf "nodes.autoscaling.targetCpu: %v is not allowed. Give the cores that a node should use, such as 1.5 or 500m" $scaling.targetCpu) -}}
{{- end -}}
{{- if lt $most $least -}}
{{- fail (printf "nodes.autoscaling.maxReplicas: %d is less than minReplicas, which is %d" $most $least) -}}
{{- end -}}
{{- if and (lt $least (int $cluster.replicas)) (not $cluster.extraSeeds) -}}
{{- fail (printf "nodes.autoscaling.minReplicas: each shard has %d copies on different nodes, so set at least %d" (int $cluster.replicas) (int $cluster.replicas)) -}}
{{- end -}}
{{- if and (lt $least (int $cluster.expect)) (not $cluster.extraSeeds) -}}
{{- fail (printf "cluster.expect: a new cluster waits for %d nodes, but starts with nodes.autoscaling.minReplicas, which is %d. Set cluster.expect to at most that, or raise minReplicas" (int $cluster.expect) $least) -}}
{{- end -}}
{{- if and .Values.nodes.persistence.enabled (lt $most $present) -}}
{{- fail (printf "nodes.autoscaling.maxReplicas: there are %d nodes with volumes. Kubernetes would stop all but %d at once and without draining them, so shards would lose their majority. Set at least %d" $present $most $present) -}}
{{- end -}}
{{- if ne $most (int .Values.force.maxReplicas) -}}
{{- $force := printf "set force.maxReplicas=%d" $most -}}
{{- if lt $most $present -}}
{{- fail (printf "nodes.autoscaling.maxReplicas: there are %d nodes, and Kubernetes would go to %d at once, whether or not their data fits on the others. Set at least %d, and lower it when there are fewer. If you accept that, %s" $present $most $present $force) -}}
{{- end -}}
{{- $shards := $cluster.shards | default $installed.shards | int -}}
{{- if eq ($cluster.split | default (ternary "manual" "auto" (gt $shards 0))) "auto" -}}
{{- if gt $most (mul 4 $least) -}}
{{- fail (printf "nodes.autoscaling.maxReplicas: the shards split for %d nodes and never merge, so %d nodes would later have too many, and write slowly. Set at most %d, or raise minReplicas. If you accept that, %s" $most $least (mul 4 $least) $force) -}}
{{- end -}}
{{- else -}}
{{- /* If the nodes have chosen the number, this is the choice of a cluster that began with the minimum. */ -}}
{{- $shards = $shards | default (max 6 (mul 2 ($cluster.expect | default $least))) | int -}}
{{- if gt $most $shards -}}
{{- fail (printf "nodes.autoscaling.maxReplicas: the shards do not split by themselves, and the chart knows of only %d, so some of %d nodes would own none. Set at most %d, or cluster.split=auto. If `berth status` shows more shards, %s" $shards $most $shards $force) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- else if and $installed.nodesMax (lt (int .Values.nodes.replicas) $present) (ne (int .Values.nodes.replicas) (int .Values.force.nodes)) -}}
{{- fail (printf "nodes.replicas: the autoscaler has left %d nodes, and switching it off would go to %d at once. Set nodes.replicas=%d, and lower it in a later upgrade. If you accept that, set force.nodes=%d" $present (int .Values.nodes.replicas) $present (int .Values.nodes.replicas)) -}}
{{- end -}}
{{- end -}}

{{- define "berth.autoscalingNotes" -}}
{{- $nodes := .Values.nodes -}}
{{- $scaling := $nodes.autoscaling -}}
{{- if $scaling.enabled }}

{{ if include "berth.nodesShrink" . -}}
An autoscaler keeps between {{ $scaling.minReplicas }} and {{ $scaling.maxReplicas }} nodes.
{{- else -}}
An autoscaler adds nodes, up to {{ $scaling.maxReplicas }}. It removes none, because {{ if $nodes.persistence.enabled }}they have volumes{{ else if $scaling.adapter }}each shard has only one copy{{ else }}nodes.autoscaling.adapter is false{{ end }}.
{{- end }} After a few minutes, this must show no <unknown> target:

  kubectl --namespace {{ .Release.Namespace }} describe hpa {{ include "berth.fullname" . }}-nodes
{{- $target := include "berth.millicores" $scaling.targetCpu | int }}
{{- $resources := $nodes.resources | default dict }}
{{- $limit := dig "limits" "cpu" 0 $resources }}
{{- if lt (include "berth.millicores" (dig "requests" "cpu" $limit $resources) | int) $target }}

WARNING: nodes.resources.requests.cpu is below nodes.autoscaling.targetCpu, so new nodes may be put on machines without idle processors.
{{- end }}
{{- if and $limit (le (include "berth.millicores" $limit | int) $target) }}

WARNING: nodes.resources.limits.cpu keeps the nodes from exceeding nodes.autoscaling.targetCpu, so load adds none.
{{- end }}
{{- end }}
{{- end -}}
