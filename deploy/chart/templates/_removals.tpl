{{/*
Keeps an upgrade from removing a node while the shards still miss an earlier one. Without access to Kubernetes, nothing is found and nothing
is refused. berth.checkNodeCount limits how many nodes one upgrade removes.
*/}}

{{/*
Sets .berthRemoval if this upgrade removes running nodes, their shards have at least three copies, and force.nodes does not allow it.

  ready     the number of the nodes' pods that are ready, and stay unless this upgrade removes them
  unready   the names of those that are not ready
  ending    the names of those that are being deleted
*/}}
{{- define "berth.findRemoval" -}}
{{- if not (hasKey . "berthRemoval") -}}
{{- include "berth.findOwnPods" . -}}
{{- $wanted := include "berth.nodeCount" . | int -}}
{{- $found := dict -}}
{{- if and .berthInstalled.running (lt $wanted (int .berthInstalled.nodes)) (ge (include "berth.presentCopies" . | int) 3) (ne $wanted (int .Values.force.nodes)) -}}
{{- $ready := 0 }}{{ $unready := list }}{{ $ending := list -}}
{{- range .berthOwnPods -}}
{{- /* An evicted pod stays as a record. */ -}}
{{- if and (eq (get .metadata.labels "app.kubernetes.io/component") "nodes") (not (has (dig "status" "phase" "" .) (list "Failed" "Succeeded"))) -}}
{{- $isReady := false -}}
{{- range dig "status" "conditions" list . }}{{ if and (eq .type "Ready") (eq .status "True") }}{{ $isReady = true }}{{ end }}{{ end -}}
{{- if .metadata.deletionTimestamp -}}
{{- $ending = append $ending .metadata.name -}}
{{- else if $isReady -}}
{{- $ready = add1 $ready -}}
{{- else -}}
{{- $unready = append $unready .metadata.name -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $found = dict "ready" $ready "unready" $unready "ending" $ending -}}
{{- end -}}
{{- $_ := set . "berthRemoval" $found -}}
{{- end -}}
{{- end -}}

{{- define "berth.checkRemoval" -}}
{{- include "berth.findRemoval" . -}}
{{- $wanted := include "berth.nodeCount" . | int -}}
{{- $force := printf "If you accept that, set force.nodes=%d" $wanted -}}
{{- with .berthRemoval -}}
{{- with .ending -}}
{{- fail (printf "nodes.replicas: removing a node now could cost shards their quorum, because other nodes are still stopping: %s. Wait until they are gone. %s" (join ", " (sortAlpha .)) $force) -}}
{{- end -}}
{{- /* A Deployment removes the pods that are not ready first. berth.checkRollout knows which ones a StatefulSet removes. */ -}}
{{- if and (not $.berthInstalled.volumes) .unready (gt (int .ready) $wanted) -}}
{{- fail (printf "nodes.replicas: removing a node now could cost shards their quorum, because other nodes are not ready: %s. Wait for them or repair them first. %s" (join ", " (sortAlpha .unready)) $force) -}}
{{- end -}}
{{- end -}}
{{- end -}}
