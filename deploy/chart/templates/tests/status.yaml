{{- include "berth.prepare" . }}
{{- /* Shows the state of the cluster through a gateway, and fails unless every shard has an owner. */}}
{{- /* It stays until the next one, so that `helm test --logs` finds its log. */}}
{{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-delete-policy" "before-hook-creation" }}
{{- include "berth.statusPod" (dict "root" . "suffix" "test" "hook" $hook "switches" list) }}
