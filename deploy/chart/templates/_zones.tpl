{{/*
Before Kubernetes 1.35, only the API server knows a pod's zone. With nodes.zoneLookupImage, an init container asks it, and leaves the answer
in a configuration file. Only that container gets a token. zones.yaml has its rights.
*/}}

{{/* Jobs lack this file, so they must not copy the variable that names it. */}}
{{- define "berth.zoneFile" }}/etc/berth/zone/node.toml{{ end -}}

{{/* Empty if the nodes use the namespace's default. */}}
{{- define "berth.nodeAccount" -}}
{{- with .Values.nodes.serviceAccountName }}{{ . }}{{ else }}{{ if .Values.nodes.zoneLookupImage }}{{ include "berth.fullname" . }}-nodes{{ end }}{{ end -}}
{{- end -}}

{{- define "berth.zoneContainer" -}}
- name: zone
  image: {{ quote .Values.nodes.zoneLookupImage }}
  command:
    - sh
    - -c
    - |
      {{- .Files.Get "files/zone.sh" | trim | nindent 6 }}
  env:
    - name: MACHINE
      valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
  terminationMessagePolicy: FallbackToLogsOnError
  {{- /* With the node's resources, the pod's totals and its quality of service stay the same. */}}
  resources:
    {{- include "berth.resources" .Values.nodes.resources | nindent 4 }}
  securityContext:
    {{- toYaml .Values.containerSecurityContext | nindent 4 }}
  volumeMounts:
    - {name: zone, mountPath: /etc/berth/zone}
    - {name: zone-account, mountPath: /etc/berth/zone-account, readOnly: true}
{{- end -}}

{{- define "berth.zoneVolumes" -}}
{{- /* The cluster autoscaler does not evict a pod that has an emptyDir on disk. */ -}}
- {name: zone, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
- name: zone-account
  projected:
    sources:
      - serviceAccountToken: {path: token, expirationSeconds: 600}
      - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
{{- end -}}

{{/* Refuses values that would override the file. */}}
{{- define "berth.checkZoneLookup" -}}
{{- $nodes := .Values.nodes -}}
{{- if $nodes.zone }}{{ fail "nodes.zone, nodes.zoneLookupImage: set only one of them" }}{{ end -}}
{{- $conflict := "nodes.zoneLookupImage passes the zone in a configuration file, so remove %s from nodes.%s. Put other settings into nodes.settings" -}}
{{- range $nodes.extraEnv }}{{ if has .name (list "BERTH_CONFIG" "BERTH_ZONE") }}{{ fail (printf $conflict .name "extraEnv") }}{{ end }}{{ end -}}
{{- range $nodes.command }}{{ if regexMatch "(^| )--config($|[= ])" . }}{{ fail (printf $conflict "--config" "command") }}{{ end }}{{ end -}}
{{- end -}}
