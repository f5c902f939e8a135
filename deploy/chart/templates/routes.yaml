{{- include "berth.prepare" . }}
{{- $full := include "berth.fullname" . }}
{{- $port := .Values.gateways.service.port }}
{{- $tls := not (empty .Values.gateways.tls.existingSecret) }}
{{- with .Values.ingress }}
{{- if .enabled }}
apiVersion: networking.k8s.io/v1
kind: Ingress
{{- $annotations := .annotations | default dict }}
{{- if $tls }}
{{- $annotations = merge (deepCopy $annotations) (dict "nginx.ingress.kubernetes.io/backend-protocol" "HTTPS") }}
{{- end }}
{{ include "berth.metadata" (dict "root" $ "component" "gateways" "name" $full "annotations" $annotations) }}
spec:
  {{- with .className }}
  ingressClassName: {{ toYaml . }}
  {{- end }}
  {{- with .tls }}
  tls:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  rules:
  {{- range .hosts | default (list "") }}
    - {{ if . }}host: {{ . | quote }}
      {{ end }}http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: {{ toYaml $full }}, port: {number: {{ $port }}}}
  {{- end }}
{{- end }}
{{- end }}
{{- with .Values.httpRoute }}
{{- if .enabled }}
{{- if not .parentRefs }}
{{- fail "httpRoute.parentRefs: name at least one Gateway that takes the route, such as [{name: public}]" }}
{{- end }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
{{ include "berth.metadata" (dict "root" $ "component" "gateways" "name" $full "annotations" .annotations) }}
spec:
  parentRefs:
    {{- toYaml .parentRefs | nindent 4 }}
  {{- with .hostnames }}
  hostnames: {{ toJson . }}
  {{- end }}
  rules:
    - matches:
        - path: {type: PathPrefix, value: /}
      backendRefs:
        - {name: {{ toYaml $full }}, port: {{ $port }}}
      {{- with .timeouts }}
      timeouts:
        {{- toYaml . | nindent 8 }}
      {{- end }}
{{- end }}
{{- end }}
