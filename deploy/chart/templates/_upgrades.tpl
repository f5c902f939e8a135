{{/*
Compares the values with the cluster that exists, running or on kept volumes, and refuses changes that it would not survive. Without access
to Kubernetes, as in `helm template`, nothing is found and nothing is refused.
*/}}

{{/*
Sets .berthInstalled to what is known of the existing cluster. It is empty if there is none.

  running           the nodes' Deployment or StatefulSet exists
  volumes           the cluster is on volumes, running or not
  hasBackup         running nodes write an archive
  trustsWholeCa     running nodes have certificates, and expect no name in those of their peers
  shards, replicas  from the nodes' variables, or else from the ConfigMap kept with the volumes
  shardsChosen      the nodes have chosen the number of shards themselves, so the chart does not know it
  name              the label app.kubernetes.io/name of running nodes
  nodes             the present number of nodes, also if kubectl or an autoscaler has changed it
  nodesRecorded     the number of nodes at the last install or upgrade
  claim             the spec of the running StatefulSet's volumeClaimTemplate
  nodesMax          the maximum of the nodes' autoscaler, or 0 if the last install or upgrade had none
  machines          how many machines the last install or upgrade has strictly required, or 0
*/}}
{{- define "berth.findInstalled" -}}
{{- if not (hasKey . "berthInstalled") -}}
{{- $name := printf "%s-nodes" (include "berth.fullname" .) -}}
{{- $namespace := .Release.Namespace -}}
{{- $record := (lookup "v1" "ConfigMap" $namespace $name).data | default dict -}}
{{- $set := lookup "apps/v1" "StatefulSet" $namespace $name -}}
{{- $workload := $set | default (lookup "apps/v1" "Deployment" $namespace $name) -}}
{{- $found := dict -}}
{{- if $workload -}}
{{- $found = dict "running" true "volumes" (not (empty $set)) "nodes" (int $workload.spec.replicas) -}}
{{- $_ := set $found "name" (dig "spec" "selector" "matchLabels" "app.kubernetes.io/name" "" $workload) -}}
{{- range dig "spec" "volumeClaimTemplates" list $workload }}{{ if eq .metadata.name "data" }}{{ $_ := set $found "claim" .spec }}{{ end }}{{ end -}}
{{- $keys := dict "BERTH_CLUSTER__SHARDS" "shards" "BERTH_CLUSTER__REPLICAS" "replicas" -}}
{{- range $workload.spec.template.spec.containers }}{{ if eq .name "node" }}{{ range .env -}}
{{- if hasKey $keys .name }}{{ $_ := set $found (get $keys .name) (int .value) }}{{ end -}}
{{- if eq .name "BERTH_ARCHIVE__URL" }}{{ $_ := set $found "hasBackup" true }}{{ end -}}
{{- end -}}
{{- $variables := include "berth.variablesByName" .env | fromJson -}}
{{- $_ := set $found "trustsWholeCa" (and (hasKey $variables "BERTH_PEER__CA_FILE") (not (hasKey $variables "BERTH_PEER__NAMES"))) -}}
{{- end }}{{ end -}}
{{- else if or (dig "enabled" true .Values.nodes.persistence) $record -}}
{{- /* Any one of the first volumes may be lost. Claims that a person has made in advance lack the StatefulSet's labels. */ -}}
{{- range until (max 3 (int $record.nodes) (int $record.nodesMax) | int) -}}
{{- $labels := dig "metadata" "labels" dict (lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-%d" $name .)) -}}
{{- if and (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) (eq (get $labels "app.kubernetes.io/component") "nodes") -}}
{{- $found = dict "volumes" true "shards" (int $record.shards) "replicas" (int $record.replicas) -}}
{{- /* Only the volumes tell how many nodes an autoscaler has added since the last upgrade. */ -}}
{{- if $record.nodesMax }}{{ $_ := set $found "nodes" (max (add1 .) (int $record.nodes)) }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if $found -}}
{{- $_ := set $found "nodesRecorded" (int $record.nodes) -}}
{{- $_ := set $found "nodesMax" (int $record.nodesMax) -}}
{{- $_ := set $found "machines" (int $record.machines) -}}
{{- $_ := set $found "shardsChosen" (and (not $found.shards) (eq (toString $record.shards) "auto")) -}}
{{- $_ := set $found "nodes" ($found.nodes | default $found.nodesRecorded) -}}
{{- end -}}
{{- $_ := set . "berthInstalled" $found -}}
{{- end -}}
{{- end -}}

{{/* Sets .berthOwnPods to the pods of this release. It is empty without an existing cluster, or without access to Kubernetes. */}}
{{- define "berth.findOwnPods" -}}
{{- if not (hasKey . "berthOwnPods") -}}
{{- include "berth.findInstalled" . -}}
{{- $found := list -}}
{{- if .berthInstalled -}}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items -}}
{{- $labels := dig "metadata" "labels" dict . -}}
{{- if and (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) (eq (get $labels "app.kubernetes.io/name") (include "berth.name" $)) -}}
{{- $found = append $found . -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $_ := set . "berthOwnPods" $found -}}
{{- end -}}
{{- end -}}

{{/* The annotations of an object without which kept volumes are of no use, as YAML. */}}
{{- define "berth.keptWithVolumes" -}}
{{- if .Values.nodes.persistence.enabled }}helm.sh/resource-policy: keep{{ end -}}
{{- end -}}

{{/* The command that deletes what an uninstall has kept. */}}
{{- define "berth.deleteKept" -}}
kubectl --namespace {{ .Release.Namespace }} delete pvc,secret,configmap --selector app.kubernetes.io/instance={{ .Release.Name }},app.kubernetes.io/name={{ include "berth.name" . }}
{{- end -}}

{{- define "berth.checkChanges" -}}
{{- include "berth.findInstalled" . -}}
{{- $installed := .berthInstalled -}}
{{- if and .Release.IsUpgrade (not $installed.running) }}{{ include "berth.checkRenamed" . }}{{ end -}}
{{- if and $installed.name (ne $installed.name (include "berth.name" .)) -}}
{{- fail (printf "nameOverride: the pods of this cluster are selected by the name %q, which cannot change. Set nameOverride=%s" $installed.name $installed.name) -}}
{{- end -}}
{{- if $installed -}}
{{- $anew := printf "To discard the data, uninstall the release%s" (ternary (printf " and run `%s`" (include "berth.deleteKept" .)) "" $installed.volumes) -}}
{{- if not $installed.running }}{{ $anew = printf "To discard the data, run `%s`" (include "berth.deleteKept" .) }}{{ end -}}
{{- if ne $installed.volumes .Values.nodes.persistence.enabled -}}
{{- if $installed.running -}}
{{- fail "nodes.persistence.enabled: a running cluster cannot change it, because all its nodes would be replaced at once and its data lost. Leave it unset, or install a second release" -}}
{{- end -}}
{{- fail (printf "nodes.persistence.enabled: an earlier install of this release has left its data on volumes. Set it to true to serve that data. %s" $anew) -}}
{{- end -}}
{{- $subject := ternary "this cluster" "the cluster on the kept volumes" (not (empty $installed.running)) -}}
{{- $shards := int .Values.cluster.shards -}}
{{- if and $installed.shardsChosen $shards (ne $shards (int .Values.force.shards)) -}}
{{- fail (printf "cluster.shards: %s has chosen its founding number of shards itself. That number is fixed at the first start, so nodes would ignore another one. Leave cluster.shards unset. For more shards, run `berth split --to N --confirm`; for fewer, install a second release that restores this one's archive (archive.restoreFrom, archive.successor). %s. If /v1/cluster shows %d under splits.founded, set force.shards=%d" $subject $anew $shards $shards) -}}
{{- end -}}
{{- if and $installed.shards $shards (ne (int $installed.shards) $shards) (ne $shards (int .Values.force.shards)) -}}
{{- $was := int $installed.shards -}}
{{- fail (printf "cluster.shards: %s was founded with %d shards. That number is fixed at the first start, so nodes would ignore %d. Set cluster.shards=%d. Splits do not change it. For more shards, run `berth split --to N --confirm`; for fewer, install a second release that restores this one's archive (archive.restoreFrom, archive.successor). %s. If it really was founded with %d, because an earlier change was a mistake, set force.shards=%d" $subject $was $shards $was $anew $shards $shards) -}}
{{- end -}}
{{- $copies := int .Values.cluster.replicas -}}
{{- if and $installed.replicas (ne $copies (int .Values.force.replicas)) -}}
{{- $was := int $installed.replicas -}}
{{- if lt $copies $was -}}
{{- fail (printf "cluster.replicas: %s has %d copies of each shard. That number cannot be lowered, so nodes would ignore %d. Set cluster.replicas=%d. For fewer, install a second release that restores this one's archive (archive.restoreFrom, archive.successor). %s. If it really has %d, because an earlier change never took effect, set force.replicas=%d" $subject $was $copies $was $anew $copies $copies) -}}
{{- end -}}
{{- if and (gt $copies $was) (lt (int .Values.nodes.replicas) $copies) (not .Values.cluster.extraSeeds) -}}
{{- fail (printf "cluster.replicas: shards get %d copies only once there are that many nodes. Set nodes.replicas=%d too" $copies $copies) -}}
{{- end -}}
{{- end -}}
{{- include "berth.checkNodeCount" . -}}
{{- include "berth.checkClaim" . -}}
{{- end -}}
{{- end -}}

{{/*
Kubernetes lets no StatefulSet change its volumeClaimTemplates, and Helm would find that out halfway through an upgrade. The StatefulSet must
be made anew, which its pods survive. Merely keeping the old template would give later nodes the old volumes.
*/}}
{{- define "berth.checkClaim" -}}
{{- with .berthInstalled.claim -}}
{{- $wanted := $.Values.nodes.persistence -}}
{{- $kubectl := printf "kubectl --namespace %s" $.Release.Namespace -}}
{{- $anew := printf "`%s delete statefulset %s-nodes --cascade=orphan`, which leaves the nodes running, and repeat this upgrade without other changes" $kubectl (include "berth.fullname" $) -}}
{{- $size := dig "resources" "requests" "storage" "" . | toString -}}
{{- $bytes := include "berth.bytes" $size | int64 -}}
{{- $wantedBytes := include "berth.bytes" $wanted.size | int64 -}}
{{- $class := .storageClassName | default "" -}}
{{- if ne $class ($wanted.storageClassName | default "") -}}
{{- fail (printf "nodes.persistence.storageClassName: the nodes' StatefulSet has %q, which Kubernetes does not let change, and existing volumes keep their class. Set it back. Or, to use the new class for later volumes, run %s" $class $anew) -}}
{{- else if gt $wantedBytes $bytes -}}
{{- $selector := printf "app.kubernetes.io/instance=%s,app.kubernetes.io/name=%s,app.kubernetes.io/component=nodes" $.Release.Name (include "berth.name" $) -}}
{{- $patch := dict "spec" (dict "resources" (dict "requests" (dict "storage" (toString $wanted.size)))) | toJson -}}
{{- fail (printf "nodes.persistence.size: the nodes' StatefulSet has %s, which Kubernetes does not let an upgrade change. First enlarge the volumes with `%s get pvc --selector %s -o name | xargs -n 1 %s patch -p '%s'`. Then run %s" $size $kubectl $selector $kubectl $patch $anew) -}}
{{- else if lt $wantedBytes $bytes -}}
{{- fail (printf "nodes.persistence.size: the nodes' StatefulSet has %s, and volumes cannot shrink. Set nodes.persistence.size=%s. Or, to make later volumes smaller, run %s" $size $size $anew) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Refuses an upgrade whose nodes exist under another name. The chart's label tells them from those of an alias in the same release. */}}
{{- define "berth.checkRenamed" -}}
{{- $full := include "berth.fullname" . -}}
{{- range (lookup "v1" "Service" .Release.Namespace "").items -}}
{{- $labels := dig "metadata" "labels" dict . -}}
{{- $was := trimSuffix "-nodes" .metadata.name -}}
{{- $isOurs := and (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) (regexMatch (printf "^%s-[0-9]+\\." $.Chart.Name) (get $labels "helm.sh/chart")) -}}
{{- if and $isOurs (eq (get $labels "app.kubernetes.io/component") "nodes") (ne $was $full) (ne $full (toString $.Values.force.fullname)) -}}
{{- fail (printf "fullnameOverride, nameOverride: the objects of this release are named %s, and these values name them %s. Helm would delete the cluster and start an empty one. Restore the earlier values, or set fullnameOverride=%s. If you want a new, empty cluster, set force.fullname=%s" $was $full $was $full) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The number of copies on which an upgrade can rely. A higher cluster.replicas takes effect only after it. */}}
{{- define "berth.presentCopies" -}}
{{- include "berth.findInstalled" . -}}
{{- min .Values.cluster.replicas (.berthInstalled.replicas | default .Values.cluster.replicas) -}}
{{- end -}}

{{- define "berth.checkNodeCount" -}}
{{- $installed := .berthInstalled -}}
{{- $wanted := include "berth.nodeCount" . | int -}}
{{- $present := include "berth.presentCopies" . | int -}}
{{- $copies := min $present (max $installed.nodes $installed.nodesRecorded) | int -}}
{{- /* Other releases have nodes too, so this one may have fewer nodes than the shards have copies. */ -}}
{{- if .Values.cluster.extraSeeds }}{{ $copies = $present }}{{ end -}}
{{- $force := printf "If you accept that, or the nodes to be removed have never run, set force.nodes=%d" $wanted -}}
{{- if ne $wanted (int .Values.force.nodes) -}}
{{- if and (lt $wanted $copies) (not .Values.cluster.extraSeeds) -}}
{{- $effect := ternary "every shard would lose its quorum when the other pods end" "the shards would have fewer copies and survive fewer failures" (le (mul 2 $wanted) $copies) -}}
{{- fail (printf "nodes.replicas: each shard has %d copies on different nodes, so with nodes.replicas=%d %s. Keep at least %d nodes. For a smaller cluster, install a second release with a lower cluster.replicas that restores this one's archive (archive.restoreFrom, archive.successor). %s" $copies $wanted $effect $copies $force) -}}
{{- end -}}
{{- /*
A node with a volume cannot tell its removal from a restart, so it does not hand over its copies. One without a volume drains, but may be
killed before it has finished. With fewer than three copies, no number of nodes is safe from that, so the chart relies on their drains.
*/ -}}
{{- $least := sub $installed.nodes (div (sub $copies 1) 2) -}}
{{- if and (or $installed.volumes (ge $copies 3)) (lt $wanted (int $least)) -}}
{{- $cause := ternary "nodes with volumes end without handing over their copies" "Kubernetes may kill nodes before they have handed over their copies" $installed.volumes -}}
{{- $step := printf "Set nodes.replicas=%d, wait until the removed pod is gone and `helm test --logs` shows that the cluster waits for nothing, and repeat" $least -}}
{{- if eq (int $least) (int $installed.nodes) }}{{ $step = "For a smaller cluster, install a second release that restores this one's archive (archive.restoreFrom, archive.successor)" }}{{ end -}}
{{- fail (printf "nodes.replicas: %s, so going from %d nodes to %d at once could take the majority of a shard's copies. %s. %s" $cause $installed.nodes $wanted $step $force) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Not empty if volumes have outlived the Secret with their cluster's id. The volumes hold only a hash of the id. Pods with a new id would
be strangers to that cluster, so they get none, and the peer secret alone keeps others out.
*/}}
{{- define "berth.idIsLost" -}}
{{- include "berth.findInstalled" . -}}
{{- if and .berthInstalled.volumes (not .Values.existingSecret) (not .Values.clusterId) -}}
{{- if not (dig "data" "cluster-id" "" (lookup "v1" "Secret" .Release.Namespace (include "berth.secret" .))) }}true{{ end -}}
{{- end -}}
{{- end -}}
