{{/*
Changes of security on a running cluster. Old and new pods work side by side during a rollout, so the values are compared with the pods,
which may be of several upgrades. Without access to Kubernetes, nothing is found and nothing is refused.
*/}}

{{/*
Sets .berthServing to a list with the pods of nodes and gateways that are ready, or still hand over their work.

  name, component
  variables   the values of its variables, by name
  readiness   the path of its readiness probe
  isEnding
*/}}
{{- define "berth.findServing" -}}
{{- if not (hasKey . "berthServing") -}}
{{- include "berth.findOwnPods" . -}}
{{- $found := list -}}
{{- if .berthInstalled.running -}}
{{- range $pod := .berthOwnPods -}}
{{- $component := get $pod.metadata.labels "app.kubernetes.io/component" -}}
{{- $isEnding := not (empty $pod.metadata.deletionTimestamp) -}}
{{- $serves := $isEnding -}}
{{- range dig "status" "conditions" list $pod }}{{ if and (eq .type "Ready") (eq .status "True") }}{{ $serves = true }}{{ end }}{{ end -}}
{{- if and $serves (has $component (list "nodes" "gateways")) -}}
{{- range $pod.spec.containers }}{{ if has .name (list "node" "gateway") -}}
{{- $variables := include "berth.variablesByName" .env | fromJson -}}
{{- $readiness := dig "readinessProbe" "httpGet" "path" "/readyz" . -}}
{{- $found = append $found (dict "name" $pod.metadata.name "component" $component "variables" $variables "readiness" $readiness "isEnding" $isEnding) -}}
{{- end }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $_ := set . "berthServing" $found -}}
{{- end -}}
{{- end -}}

{{/* Takes the `env` of a container. Its values by name, as JSON. */}}
{{- define "berth.variablesByName" -}}
{{- $variables := dict -}}
{{- range . }}{{ $_ := set $variables .name (.value | default "") }}{{ end -}}
{{- toJson $variables -}}
{{- end -}}

{{/* Takes `peer`. Not empty if pods have certificates. */}}
{{- define "berth.hasPeerTls" -}}
{{- if or (eq .security "mtls") .mtls.permissive }}true{{ end -}}
{{- end -}}

{{/* Takes `peer`. */}}
{{- define "berth.peerVariables" -}}
- name: BERTH_PEER__SECURITY
  value: {{ ternary "permissive" .security (and .mtls.permissive (ne .security "mtls")) | quote }}
{{- if eq .security "secret" }}
- name: BERTH_PEER__SECRET_FILE
  value: /etc/berth/secrets/{{ .secretEntry }}
{{- with .otherSecretEntry }}
- name: BERTH_PEER__OTHER_SECRET_FILE
  value: /etc/berth/secrets/{{ . }}
{{- end }}
{{- else if eq .security "off" }}
- name: BERTH_PEER__ALLOW_INSECURE
  value: "true"
{{- end }}
{{- if include "berth.hasPeerTls" . }}
- name: BERTH_PEER__CERTIFICATE_FILE
  value: /etc/berth/peer/tls.crt
- name: BERTH_PEER__KEY_FILE
  value: /etc/berth/peer/tls.key
- name: BERTH_PEER__CA_FILE
  value: /etc/berth/peer/ca.crt
{{- if and .mtls.names (not (has "*" .mtls.names)) }}
- name: BERTH_PEER__NAMES
  value: {{ toJson .mtls.names | quote }}
{{- end }}
{{- end }}
{{- end -}}

{{/* Refuses to trust a whole CA by accident, because it may sign for other services too. A release that already does so may go on. */}}
{{- define "berth.checkPeerNames" -}}
{{- include "berth.findInstalled" . -}}
{{- $peer := .Values.peer -}}
{{- if and (include "berth.hasPeerTls" $peer) $peer.mtls.existingSecret (not $peer.mtls.names) (not .berthInstalled.trustsWholeCa) -}}
{{- fail "peer.mtls.names: list a DNS name of the nodes' certificate and of the gateways', because otherwise everybody with a certificate of that CA could act as a node. If the CA signs only for this cluster, you can set [\"*\"] instead. That also keeps an existing release as it is under Argo CD or `helm template`" -}}
{{- end -}}
{{- end -}}

{{/* Takes variables by name. The entries with the peer secrets that they accept, the proven one first, as JSON. */}}
{{- define "berth.acceptedSecrets" -}}
{{- $entries := list -}}
{{- range list .BERTH_PEER__SECRET_FILE .BERTH_PEER__OTHER_SECRET_FILE | compact }}{{ $entries = append $entries (base .) }}{{ end -}}
{{- toJson $entries -}}
{{- end -}}

{{/* Refuses values whose pods could not connect to one that serves, and names the next step. */}}
{{- define "berth.checkPeers" -}}
{{- include "berth.findServing" . -}}
{{- $peer := .Values.peer -}}
{{- $new := include "berth.variablesByName" (include "berth.peerVariables" $peer | fromYamlArray) | fromJson -}}
{{- $newSecrets := include "berth.acceptedSecrets" $new | fromJsonArray -}}
{{- $wait := "Before each, wait until all pods are replaced and the old ones are gone. shared/manual/operate/security.md#switch-on-security-later has the commands" -}}
{{- range .berthServing -}}
{{- $old := .variables -}}
{{- $oldSecrets := include "berth.acceptedSecrets" $old | fromJsonArray -}}
{{- $was := ternary (ternary "mtls" "off" (empty $old.BERTH_PEER__ALLOW_INSECURE)) "secret" (empty $oldSecrets) -}}
{{- if and $old.BERTH_PEER__CA_FILE $new.BERTH_PEER__CA_FILE -}}
{{- else if eq $was "mtls" -}}
{{- fail (printf "peer.security: the pod %s accepts only mTLS, so new pods could not join it. To keep mTLS, set peer.security=mtls. To leave it, take two upgrades: 1. peer.security=%s,peer.mtls.permissive=true; 2. peer.mtls.permissive=false. %s" .name $peer.security $wait) -}}
{{- else if ne $was $peer.security -}}
{{- $last := ternary "" "; 3. peer.mtls.permissive=false" (eq $peer.security "mtls") -}}
{{- fail (printf "peer.security: the pod %s has %q, so pods with %q could not join it. Take these upgrades: 1. peer.security=%s,peer.mtls.permissive=true with peer.mtls.existingSecret; 2. peer.security=%s%s. %s" .name $was $peer.security $was $peer.security $last $wait) -}}
{{- else if $oldSecrets -}}
{{- if not (and (has (first $oldSecrets) $newSecrets) (has (first $newSecrets) $oldSecrets)) -}}
{{- $from := first $oldSecrets }}{{ $to := first $newSecrets -}}
{{- fail (printf "peer.secretEntry: the pod %s uses %s, so new pods could not join it. To change to %s, take three upgrades: 1. peer.secretEntry=%s,peer.otherSecretEntry=%s; 2. the two swapped; 3. peer.otherSecretEntry=null. %s" .name $from $to $from $to $wait) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Proxies and clients change their protocol at once, and gateways one by one. So this change cannot avoid failed requests. */}}
{{- define "berth.checkPublicTls" -}}
{{- include "berth.findServing" . -}}
{{- $wanted := ternary "http" "https" (empty .Values.gateways.tls.existingSecret) -}}
{{- range .Values.gateways.extraEnv }}{{ if eq .name "BERTH_TLS__CERTIFICATE_FILE" }}{{ $wanted = "https" }}{{ end }}{{ end -}}
{{- range .berthServing -}}
{{- $scheme := ternary "https" "http" (hasKey .variables "BERTH_TLS__CERTIFICATE_FILE") -}}
{{- if and (eq .component "gateways") (not .isEnding) (ne $scheme $wanted) (ne $wanted (toString $.Values.force.scheme)) -}}
{{- $trust := ternary ", and make the ingress controller trust the certificate; Traefik needs a ServersTransport in gateways.service.annotations" "" (eq $wanted "https") -}}
{{- fail (printf "gateways.tls: the gateway %s speaks %s, and the ingress would change to %s at once, so requests would fail until all gateways are replaced. The steps: 1. Prepare the clients that call the Service directly for %s%s. 2. At a quiet time, repeat this upgrade with force.scheme=%s and no other change. 3. Remove force.scheme. See shared/manual/operate/security.md#tls-behind-the-ingress" .name $scheme $wanted $wanted $trust $wanted) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Takes variables by name. Those that say where the keys of tokens come from, as JSON. */}}
{{- define "berth.keySources" -}}
{{- $sources := dict -}}
{{- range $name, $value := . -}}
{{- if regexMatch "^BERTH_(ADMIN_)?AUTH__JWT__(.*__)?(ISSUER|JWKS_URL|JWKS_FILE|JWKS_CA_FILE)$" $name }}{{ $_ := set $sources $name $value }}{{ end -}}
{{- end -}}
{{- toJson $sources -}}
{{- end -}}

{{/*
The path of the gateways' readiness probe. A gateway takes a silent identity provider for an outage, and gets ready. But if no serving
gateway has these settings yet, a mistake is more likely. So gateways that start within 15 minutes of such an upgrade must fetch the keys
first. Later upgrades keep the path, because a new one would replace the pods.
*/}}
{{- define "berth.gatewayReadiness" -}}
{{- include "berth.findServing" . -}}
{{- $variables := .Values.gateways.extraEnv -}}
{{- range $where, $table := dict "auth" "BERTH_AUTH" "adminAuth" "BERTH_ADMIN_AUTH" -}}
{{- $port := dict "table" $table "where" $where "auth" (get $.Values $where) "extraEnv" $.Values.gateways.extraEnv "file" "" -}}
{{- $variables = concat (include "berth.authVariables" $port | fromYamlArray) $variables -}}
{{- end -}}
{{- $wanted := include "berth.keySources" (include "berth.variablesByName" $variables | fromJson) -}}
{{- $proven := "" }}{{ $path := "/readyz" -}}
{{- range .berthServing -}}
{{- if and (eq .component "gateways") (not .isEnding) (ne $wanted "{}") -}}
{{- $path = printf "/readyz?new-issuers-until=%s" (now | dateModify "15m" | unixEpoch) -}}
{{- if eq (include "berth.keySources" .variables) $wanted }}{{ $proven = .readiness }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $proven | default $path -}}
{{- end -}}

{{/* Not empty if Prometheus needs a credential. */}}
{{- define "berth.metricsAreClosed" -}}
{{- if and .Values.serviceMonitor.enabled (not .Values.adminAuth.metricsOpen) (ne .Values.adminAuth.mode "off") }}true{{ end -}}
{{- end -}}

{{/* The field `authorization` of the ServiceMonitor's endpoints, if they need one. */}}
{{- define "berth.metricsAuthorization" -}}
{{- if include "berth.metricsAreClosed" . -}}
{{- $token := .Values.serviceMonitor.token -}}
{{- if and (not $token.secret) (or .Values.existingSecret (not (include "berth.takesKeys" .Values.adminAuth))) -}}
{{- fail "serviceMonitor.token.secret: Prometheus needs a credential, because adminAuth.metricsOpen is false, and the chart makes none with existingSecret or adminAuth.mode=jwt. Name a Secret whose entry metrics-key has an API key or token with the role \"read\" on the admin ports" -}}
{{- end -}}
authorization:
  credentials: {name: {{ $token.secret | default (printf "%s-keys" (include "berth.fullname" .)) | quote }}, key: {{ ternary "metrics-key" $token.key (empty $token.secret) | quote }}}
{{- end -}}
{{- end -}}
