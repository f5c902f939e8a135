{{/* The configuration of berth-connect, and what the chart derives from its flows. _flows.tpl checks them. */}}

{{- define "berth.connectFile" -}}
{{- $lines := list -}}
{{- if include "berth.connectTokenSecret" . }}{{ $lines = append $lines "token = { file = \"/etc/berth/token/token\" }" }}{{ end -}}
{{- range $name, $flow := .Values.connect.flows -}}
{{- $lines = append $lines (printf "[flows.%s]" $name) -}}
{{- range $key, $value := $flow -}}
{{- $where := printf "connect.flows.%s.%s" $name $key -}}
{{- $lines = append $lines (printf "%s = %s" (include "berth.tomlKey" $key) (include "berth.toml" (dict "where" $where "value" $value))) -}}
{{- end -}}
{{- end -}}
{{ join "\n" $lines }}
{{- end -}}

{{/* Takes {where, value}. One line of TOML, without nulls. Helm's toToml would write whole numbers with a fraction. */}}
{{- define "berth.toml" -}}
{{- $parts := list -}}
{{- if kindIs "map" .value -}}
{{- range $key, $value := .value }}{{ if not (kindIs "invalid" $value) -}}
{{- include "berth.checkNamesSecret" (dict "where" (printf "%s.%s" $.where $key) "key" $key "value" $value) -}}
{{- $text := include "berth.toml" (dict "where" (printf "%s.%s" $.where $key) "value" $value) -}}
{{- $parts = append $parts (printf "%s = %s" (include "berth.tomlKey" $key) $text) -}}
{{- end }}{{ end -}}
{{ printf "{ %s }" (join ", " $parts) }}
{{- else if kindIs "slice" .value -}}
{{- range .value }}{{ if not (kindIs "invalid" .) }}{{ $parts = append $parts (include "berth.toml" (dict "where" $.where "value" .)) }}{{ end }}{{ end -}}
[{{ join ", " $parts }}]
{{- else if kindIs "string" .value -}}
{{ toRawJson .value }}
{{- else -}}
{{ include "berth.text" . }}
{{- end -}}
{{- end -}}

{{/* Takes {where, key, value}. The program refuses a secret in its file too, but by then the pod has shown it. */}}
{{- define "berth.checkNamesSecret" -}}
{{- $text := toString .value -}}
{{- $isSecret := has .key (list "postgres" "password" "secret" "authorization" "token" "nkey" "credentials") -}}
{{- $isSecret = or $isSecret (hasSuffix ".to.webhook" .where) (and (has .key (list "kafka" "nats")) (contains "@" $text)) -}}
{{- if and $isSecret (not (kindIs "map" .value)) (not (regexMatch "^[A-Z][A-Z0-9_]*$" $text)) -}}
{{- fail (printf "%s would be readable in the pods' annotations: put it into a Secret of connect.variableSecrets, and give its variable's name, such as SHOP_URL" .where) -}}
{{- end -}}
{{- end -}}

{{- define "berth.tomlKey" -}}
{{ ternary . (toRawJson .) (regexMatch "^[\\w-]+$" .) }}
{{- end -}}

{{/* The Secret with the credential for the gateways, or nothing if they need none. */}}
{{- define "berth.connectTokenSecret" -}}
{{- if .Values.connect.token.secret -}}
{{ .Values.connect.token.secret }}
{{- else if and (include "berth.takesKeys" .Values.auth) (not .Values.existingSecret) -}}
{{- if ne .Values.connect.token.key "api-key" }}{{ fail "connect.token.key: also set connect.token.secret, the Secret that has this entry" }}{{ end -}}
{{ include "berth.fullname" . }}-keys
{{- else if ne .Values.auth.mode "off" -}}
{{- fail "connect.token.secret: the chart makes no API key with existingSecret or auth.mode=jwt, so name a Secret with a key or token for the flows" -}}
{{- end -}}
{{- end -}}

{{/* The ports on which flows receive webhooks, as a JSON list of strings. */}}
{{- define "berth.webhookPorts" -}}
{{- $ports := list -}}
{{- range $name, $flow := .Values.connect.flows }}{{ range $flow.from }}{{ with .webhook -}}
{{- $port := regexFind ":[0-9]+" (regexReplaceAll "^\\[.*\\]" (toString .) "") | trimPrefix ":" -}}
{{- if or (not (regexMatch "^(0\\.0\\.0\\.0|\\[::\\]):[0-9]+" (toString .))) (eq $port "9083") -}}
{{- fail (printf "connect.flows.%s.from: to be reached in a pod, a webhook must listen on 0.0.0.0 or [::], and on another port than 9083" $name) -}}
{{- end -}}
{{- $ports = append $ports $port -}}
{{- end }}{{ end }}{{ end -}}
{{ $ports | uniq | sortAlpha | toJson }}
{{- end -}}

{{/* Not empty if the flows may read a feed that feed.kinds does not describe. */}}
{{- define "berth.feedIsSetElsewhere" -}}
{{- if or .Values.connect.url .Values.nodes.extraEnv (hasKey .Values.nodes.settings "feed") }}true{{ end -}}
{{- end -}}

{{/* Processes share a source through a consumer group, which only nodes with a feed have. */}}
{{- define "berth.checkConnectFeed" -}}
{{- if not (or .Values.feed.kinds (include "berth.feedIsSetElsewhere" .)) -}}
{{- range $name, $flow := .Values.connect.flows }}{{ range $flow.from }}{{ if not .webhook -}}
{{- fail (printf "connect.flows.%s needs the feed, which is off: set feed.kinds" $name) -}}
{{- end }}{{ end }}{{ end -}}
{{- end -}}
{{- end -}}

{{/* The chart's own API key lacks the role "replicate", which may also erase. */}}
{{- define "berth.checkReplicateToken" -}}
{{- $auth := .Values.auth -}}
{{- if and (ne $auth.mode "off") (not .Values.replicate.token.secret) -}}
{{- fail "replicate.token.secret: name a Secret with an API key or token that has the role \"replicate\"" -}}
{{- end -}}
{{- $hasRole := false -}}
{{- range $auth.keys }}{{ range .roles }}{{ if regexMatch "^(admin|replicate)" . }}{{ $hasRole = true }}{{ end }}{{ end }}{{ end -}}
{{- if not (or $hasRole .Values.existingSecret .Values.replicate.url (eq $auth.mode "off") (include "berth.takesTokens" $auth)) -}}
{{- fail "auth.keys: the gateways would refuse the key in replicate.token. Add its hash, as in [{name: replicate, hash: \"sha256:…\", roles: [replicate]}]" -}}
{{- end -}}
{{- end -}}
