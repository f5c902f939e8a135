{{- include "berth.prepare" . }}
{{- if .Values.nodes.zoneLookupImage }}
{{- include "berth.checkZoneLookup" . }}
{{- $account := include "berth.nodeAccount" . }}
{{- /* These objects have no namespace, so their name has it. */}}
{{- $name := printf "%s:%s-zones" .Release.Namespace (include "berth.fullname" .) }}
{{- $metadata := include "berth.metadata" (dict "root" $ "component" "nodes" "name" $name) | fromYaml }}
{{- $_ := unset $metadata.metadata "namespace" }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
{{ toYaml $metadata }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
{{ toYaml $metadata }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ quote $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ quote $account }}, namespace: {{ quote .Release.Namespace }}}
{{- if not .Values.nodes.serviceAccountName }}
---
apiVersion: v1
kind: ServiceAccount
{{ include "berth.metadata" (dict "root" $ "component" "nodes" "name" $account) }}
automountServiceAccountToken: false
{{- end }}
{{- end }}
