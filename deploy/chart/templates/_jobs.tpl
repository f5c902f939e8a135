{{/* What the Jobs in rehearse.yaml and deploy.yaml have in common. */}}

{{/*
Takes {root, component, readsArchive}. The template of a Job's pod, up to its containers. It runs where nodes may run. To read the archive,
it also gets their identity, which may be in their ServiceAccount, labels or annotations.
*/}}
{{- define "berth.jobPod" -}}
{{- $nodes := .root.Values.nodes -}}
{{- $identity := ternary $nodes dict .readsArchive -}}
{{- $mesh := include "berth.meshMetadata" . | fromYaml -}}
{{- $labels := mergeOverwrite dict ($mesh.labels | default dict) ($identity.podLabels | default dict) -}}
{{- $annotations := mergeOverwrite dict ($mesh.annotations | default dict) ($identity.podAnnotations | default dict) -}}
metadata:
  {{- include "berth.labelsAndAnnotations" (dict "root" .root "component" .component "labels" $labels "annotations" $annotations) | nindent 2 }}
spec:
  restartPolicy: Never
  enableServiceLinks: false
  automountServiceAccountToken: false
  securityContext:
    {{- toYaml .root.Values.podSecurityContext | nindent 4 }}
  {{- with include "berth.pullSecrets" .root }}
  {{- . | nindent 2 }}
  {{- end }}
  {{- range $key, $value := merge (pick $nodes "nodeSelector" "tolerations") (pick $identity "serviceAccountName") }}
  {{- if $value }}
  {{ $key }}: {{ toJson $value }}
  {{- end }}
  {{- end }}
  {{- with $nodes.affinity.nodeAffinity }}
  affinity: {nodeAffinity: {{ toJson . }}}
  {{- end }}
{{- end -}}

{{/*
Takes {where, entries, subject, name}. The options --accept for a Job, as JSON. Values outlive the release that they were meant for, so
each entry ends with a hash of its subject, and counts only for that one. The cluster remembers the entries of each deployment,
so that they do not count again when its file returns. `name` describes the subject to the user.
*/}}
{{- define "berth.acceptOptions" -}}
{{- $suffix := print "@" (sha256sum .subject | trunc 12) -}}
{{- $words := list -}}
{{- range .entries -}}
{{- if hasSuffix $suffix . -}}
{{- $words = append $words (print "--accept=" .) -}}
{{- else if not (regexMatch "@[0-9a-f]{12}$" .) -}}
{{- fail (printf "%s: %q does not say which release it is meant for, and would let later ones pass too. To accept it for %s, write %q. Otherwise remove it" $.where . $.name (print . $suffix)) -}}
{{- end -}}
{{- end -}}
{{- toJson $words -}}
{{- end -}}

{{/* Room for the copy of the data, the archive's keys and CA, and the nodes' extra volumes, among which is an archive in a folder. */}}
{{- define "berth.rehearsalVolumes" -}}
- {name: copy, emptyDir: { {{- with .Values.rehearse.ephemeralSize }}sizeLimit: {{ . }}{{ end -}} }}
{{- range include "berth.secretVolumes" (dict "root" . "component" "nodes") | fromYamlArray }}
{{- if hasPrefix "archive" .name }}
- {{ toJson . }}
{{- end }}
{{- end }}
{{- range .Values.nodes.extraVolumes }}
- {{ toJson . }}
{{- end }}
{{- end -}}

{{- define "berth.rehearsalMounts" -}}
- {name: copy, mountPath: /scratch/copy}
{{- range include "berth.secretVolumes" (dict "root" . "component" "nodes") | fromYamlArray }}
{{- if hasPrefix "archive" .name }}
- {name: {{ .name }}, mountPath: /etc/berth/{{ .name }}, readOnly: true}
{{- end }}
{{- end }}
{{- range .Values.nodes.extraVolumeMounts }}
- {{ set (deepCopy .) "readOnly" true | toJson }}
{{- end }}
{{- end -}}
