{{/*
Images before 0.7.0 refuse the variables BERTH_MACHINE, BERTH_STORE__DISK_LIMIT, BERTH_IDLE_TIMEOUT and BERTH_CONNECT_LEAVE_DELAY, so the chart must tell
which release an image has.
*/}}

{{/*
Takes {root, component}, which is nodes or gateways. Not empty if its image has a release before 0.7.0. The first of these decides:

1. The value `release`.
2. A tag that is a version. That of an image with kinds of your own says nothing, but such nodes are taken to be no newer than gateways.
3. The image runs already, and without the variable. An upgrade of the chart alone then leaves it so.
*/}}
{{- define "berth.isEarlierImage" -}}
{{- $root := .root -}}
{{- $own := ternary $root.Values.nodes.image dict (eq .component "nodes") -}}
{{- $image := include "berth.image" (dict "root" $root "image" $own) -}}
{{- $common := include "berth.image" (dict "root" $root) -}}
{{- $tag := regexFind ":v?[0-9]+\\.[0-9]+\\.[0-9]+[^/]*$" (ternary $image $common (empty $own.repository)) -}}
{{- $version := $own.release | default (ternary $root.Values.image.release "" (or (eq $image $common) (not (empty $own.repository)))) | default $tag -}}
{{- if regexMatch "^:?v?0\\.[1-6]\\." $version -}}
true
{{- else if or (not $version) (and $own.repository (not $own.release)) -}}
{{- include "berth.findOwnPods" $root -}}
{{- $name := printf "%s-%s" (include "berth.fullname" $root) .component -}}
{{- $pods := $root.berthOwnPods -}}
{{- range list "Deployment" "StatefulSet" }}{{ $pods = append $pods (dig "spec" "template" dict (lookup "apps/v1" . $root.Release.Namespace $name)) }}{{ end -}}
{{- $variable := ternary "BERTH_MACHINE" "BERTH_IDLE_TIMEOUT" (eq .component "nodes") -}}
{{- $hasVariable := list -}}
{{- range $pods }}{{ range dig "spec" "containers" list . -}}
{{- if and (eq .name (trimSuffix "s" $.component)) (eq (toString .image) $image) -}}
{{- $hasVariable = append $hasVariable (hasKey (include "berth.variablesByName" .env | fromJson) $variable) -}}
{{- end -}}
{{- end }}{{ end -}}
{{- if and $hasVariable (not (has true $hasVariable)) }}true{{ end -}}
{{- end -}}
{{- end -}}

{{- define "berth.releaseNotes" -}}
{{- if include "berth.isEarlierImage" (dict "root" . "component" "nodes") }}

WARNING: the chart takes the nodes' image for a release before 0.7.0, so they are not told their machines. If the image is newer, name its
release in nodes.image.release.
{{- end }}
{{- end -}}
