{{/*
Refuses flows with which berth-connect is sure not to start. The program checks the rest, such as the keys of each driver and jq programs.
The lists of keys repeat those of gateway/connect/src, and tests/flows.py compares them.
*/}}

{{- define "berth.checkFlows" -}}
{{- $keys := list "from" "steps" "to" "dead_letters" "mirror" "paused" -}}
{{- range $name, $flow := .Values.connect.flows -}}
{{- $where := printf "connect.flows.%s" $name -}}
{{- range $key, $_ := $flow }}{{ if not (has $key $keys) -}}
{{- fail (printf "%s.%s is not a key of a flow; known are %s" $where $key (join ", " $keys)) -}}
{{- end }}{{ end -}}
{{- /* The program does not build a paused flow. */ -}}
{{- if not $flow.paused -}}
{{- include "berth.checkFlow" (dict "root" $ "where" $where "flow" $flow) -}}
{{- include "berth.checkFlowVariables" (dict "root" $ "where" $where "flow" $flow) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Takes {root, where, flow}. */}}
{{- define "berth.checkFlow" -}}
{{- $flow := .flow -}}
{{- $sources := list "feed" "files" "kafka" "nats" "postgres" "sqlite" "webhook" -}}
{{- $sinks := list "commands" "files" "kafka" "nats" "postgres" "sqlite" "webhook" -}}
{{- include "berth.checkDriver" (dict "where" (print .where ".to") "table" $flow.to "keys" $sinks) -}}
{{- range $place, $step := $flow.steps -}}
{{- include "berth.checkDriver" (dict "where" (printf "%s.steps[%d]" $.where $place) "table" $step "keys" (list "jq" "enrich")) -}}
{{- end -}}
{{- range $place, $source := $flow.from -}}
{{- $where := printf "%s.from[%d]" $.where $place -}}
{{- include "berth.checkDriver" (dict "where" $where "table" $source "keys" $sources) -}}
{{- if $source.feed }}{{ include "berth.checkFeedSource" (dict "root" $.root "where" $where "source" $source) }}{{ end -}}
{{- if and $source.webhook (not $flow.dead_letters) -}}
{{- fail (printf "%s.webhook needs dead_letters in its flow, or one bad request would stop all others" $where) -}}
{{- end -}}
{{- if and $flow.to.table (ne (toString $source.view) "states") -}}
{{- fail (printf "%s.to.table holds current states, so every source must be a feed with `view: states`" $.where) -}}
{{- end -}}
{{- end -}}
{{- if and $flow.to.commands (not $flow.dead_letters) -}}
{{- fail (printf "%s.to.commands needs dead_letters in its flow, because only a replay can send a rejected command again" .where) -}}
{{- end -}}
{{- with $flow.dead_letters -}}
{{- include "berth.checkDriver" (dict "where" (print $.where ".dead_letters") "table" . "keys" (list "folder" "table")) -}}
{{- if and .table (not (or .postgres .sqlite $flow.to.postgres $flow.to.sqlite)) -}}
{{- fail (printf "%s.dead_letters.table needs a database, and the sink has none. Add postgres or sqlite, or use folder instead" $.where) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Takes {where, table, keys}. */}}
{{- define "berth.checkDriver" -}}
{{- $given := list -}}
{{- if kindIs "map" .table }}{{ range .keys }}{{ if not (kindIs "invalid" (index $.table .)) }}{{ $given = append $given . }}{{ end }}{{ end }}{{ end -}}
{{- if ne (len $given) 1 }}{{ fail (printf "%s must be a table with exactly one of the keys %s" .where (join ", " .keys)) }}{{ end -}}
{{- end -}}

{{/* Takes {root, where, source}. */}}
{{- define "berth.checkFeedSource" -}}
{{- $values := .root.Values -}}
{{- $kind := toString .source.feed -}}
{{- if not (has (.source.view | default "events") (list "events" "states")) -}}
{{- fail (printf "%s.view must be events or states" .where) -}}
{{- end -}}
{{- /* Replicated kinds are always in the feed. In an image with kinds of your own, any kind may be one. */ -}}
{{- $mayBeReplicated := and (ne $kind "*") (or $values.nodes.image.repository $values.nodes.command (hasPrefix "crdt-" $kind)) -}}
{{- $kinds := $values.feed.kinds -}}
{{- if not (or (has "*" $kinds) (has $kind $kinds) $mayBeReplicated (include "berth.feedIsSetElsewhere" .root)) -}}
{{- fail (printf "%s.feed: the feed has only %s. Add %q to feed.kinds" .where (join ", " $kinds) $kind) -}}
{{- end -}}
{{- end -}}

{{/* Takes {root, where, flow}. Refuses a secret's variable that the pods lack. A Secret that cannot be read here may have any entry. */}}
{{- define "berth.checkFlowVariables" -}}
{{- $connect := .root.Values.connect -}}
{{- $given := list }}{{ $isKnown := true -}}
{{- range $connect.extraEnv }}{{ $given = append $given .name }}{{ end -}}
{{- range $connect.variableSecrets -}}
{{- $secret := lookup "v1" "Secret" $.root.Release.Namespace (toString .) -}}
{{- /* This upgrade may add entries to a Secret that a chart or a controller manages. */ -}}
{{- $isManaged := or (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $secret) (dig "metadata" "ownerReferences" "" $secret) -}}
{{- $isKnown = and $isKnown $secret (not $isManaged) -}}
{{- $given = concat $given (keys ($secret.data | default dict)) -}}
{{- end -}}
{{- $tables := append .flow.from .flow.to -}}
{{- with .flow.dead_letters }}{{ $tables = append $tables . }}{{ end -}}
{{- range $tables }}{{ if kindIs "map" .auth }}{{ $tables = append $tables .auth }}{{ end }}{{ end -}}
{{- range $tables }}{{ range $key, $value := pick . "postgres" "password" "secret" "authorization" "token" "nkey" "credentials" "webhook" -}}
{{- if and $isKnown (regexMatch "^[A-Z][A-Z0-9_]*$" (toString $value)) (not (has $value $given)) -}}
{{- fail (printf "%s: %s names the variable %s, which the pods would not have. Put it into a Secret, and list that in connect.variableSecrets" $.where $key $value) -}}
{{- end -}}
{{- end }}{{ end -}}
{{- end -}}
