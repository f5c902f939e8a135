{{/*
A user's name has the subject of the token, and not its issuer. So after a change of the issuer, whoever has the same subject at the new
one gets that user's entities. This refuses such a change without consent. Without access to Kubernetes, nothing is refused.
*/}}
{{- define "berth.checkIssuers" -}}
{{- include "berth.findServing" . -}}
{{- $port := dict "table" "BERTH_AUTH" "where" "auth" "auth" .Values.auth "extraEnv" .Values.gateways.extraEnv "file" "" -}}
{{- $variables := concat (include "berth.authVariables" $port | fromYamlArray) .Values.gateways.extraEnv -}}
{{- range $name, $wanted := include "berth.variablesByName" $variables | fromJson -}}
{{- if and $wanted (regexMatch "^BERTH_AUTH__JWT__(ISSUERS__.+__)?ISSUER$" $name) -}}
{{- $served := list -}}
{{- range $.berthServing -}}
{{- if and (eq .component "gateways") (not .isEnding) (get .variables $name) }}{{ $served = append $served (get .variables $name) }}{{ end -}}
{{- end -}}
{{- if and $served (not (has $wanted $served)) (ne $wanted (toString $.Values.force.issuer)) -}}
{{- $where := trimPrefix "BERTH_" $name | lower | replace "__" "." -}}
{{- fail (printf "%s: the gateways accept the users of %s. Whoever has the same subject at %s would get their entities. If these are the same people, repeat this upgrade with force.issuer=%s. Otherwise give the new issuer a new name in auth.jwt.issuers. See shared/manual/operate/access.md#accept-several-issuers" $where (first $served) $wanted $wanted) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
