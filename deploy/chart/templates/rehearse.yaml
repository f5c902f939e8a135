{{- include "berth.prepare" . }}
{{- if .Values.rehearse.enabled }}
{{- $nodes := .Values.nodes }}
{{- $rehearse := .Values.rehearse }}
{{- $full := include "berth.fullname" . }}
{{- if not .Values.archive.url }}
{{- fail "rehearse.enabled: a rehearsal reads the archive, so set archive.url" }}
{{- end }}
{{- $new := first (include "berth.nodePod" . | fromYaml).spec.containers }}
{{- $running := dict }}
{{- range $kind := list "Deployment" "StatefulSet" }}
{{- range dig "spec" "template" "spec" "containers" list (lookup "apps/v1" $kind $.Release.Namespace (print $full "-nodes")) }}
{{- if eq .name "node" }}{{ $running = . }}{{ end }}
{{- end }}
{{- end }}
{{- $previous := $running }}
{{- with $rehearse.previousImage }}{{ $previous = merge (dict "image" .) ($running | default $new) }}{{ end }}
{{- /* An upgrade that keeps the program, such as one that adds nodes, must not wait. */}}
{{- if or (ne (toString $previous.image) $new.image) (ne (toJson $previous.command) (toJson $new.command)) }}
{{- $url := "" }}
{{- range $running.env }}{{ if eq .name "BERTH_ARCHIVE__URL" }}{{ $url = .value }}{{ end }}{{ end }}
{{- if and $running (ne (toString $url) .Values.archive.url) }}
{{- fail (printf "rehearse.enabled: the running nodes do not write to %s, so there is nothing to rehearse on. Change archive.url in an upgrade of its own, and the image afterwards" .Values.archive.url) }}
{{- end }}
{{- /* The chart's own Secrets are written only after this Job, and it needs none of them. */}}
{{- $volumes := list }}
{{- range include "berth.secretVolumes" (dict "root" . "component" "nodes") | fromYamlArray }}
{{- if hasPrefix "archive" .name }}{{ $volumes = append $volumes . }}{{ end }}
{{- end }}
{{- $component := dict "root" . "component" "rehearse" }}
{{- $mesh := include "berth.meshMetadata" $component | fromYaml }}
{{- $labels := mergeOverwrite dict ($mesh.labels | default dict) $nodes.podLabels }}
{{- $annotations := mergeOverwrite dict ($mesh.annotations | default dict) $nodes.podAnnotations }}
{{- /* It stays until the next one, so that its log can be read. */}}
{{- $hook := dict "helm.sh/hook" "pre-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation" }}
apiVersion: batch/v1
kind: Job
{{ include "berth.metadata" (dict "root" $ "component" "rehearse" "name" (print $full "-rehearse") "annotations" $hook) }}
spec:
  backoffLimit: 0
  template:
    metadata:
      {{- include "berth.labelsAndAnnotations" (merge (dict "labels" $labels "annotations" $annotations) $component) | nindent 6 }}
    spec:
      restartPolicy: Never
      enableServiceLinks: false
      automountServiceAccountToken: false
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with include "berth.pullSecrets" . }}
      {{- . | nindent 6 }}
      {{- end }}
      {{- range $key, $value := pick $nodes "serviceAccountName" "nodeSelector" "tolerations" }}
      {{- if $value }}
      {{ $key }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      {{- with $nodes.affinity.nodeAffinity }}
      affinity: {nodeAffinity: {{ toJson . }}}
      {{- end }}
      {{- with $previous }}
      initContainers:
        # Copies its program for the next container. One without `rehearse` only prints its version.
        - name: previous
          image: {{ quote .image }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          {{- with .command }}
          command: {{ toJson . }}
          {{- end }}
          args: [--version, --export-to, /scratch/previous]
          {{- $variables := list }}
          {{- range .env }}
          {{- if or (not (hasPrefix "BERTH_" .name)) (regexMatch "^BERTH_(APP(__.*)?|INDEXES|CONFIG)$" .name) }}{{ $variables = append $variables . }}{{ end }}
          {{- end }}
          env: {{ toJson $variables }}
          resources:
            {{- include "berth.resources" $rehearse.resources | nindent 12 }}
          securityContext:
            {{- toYaml $.Values.containerSecurityContext | nindent 12 }}
          volumeMounts:
            - {name: previous, mountPath: /scratch/previous}
      {{- end }}
      containers:
        - name: rehearse
          image: {{ $new.image }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          {{- with $new.command }}
          command: {{ toJson . }}
          {{- end }}
          {{- $words := list "rehearse" }}
          {{- if $previous }}{{ $words = append $words "--against-export=/scratch/previous" }}{{ end }}
          {{- range $rehearse.accept }}{{ $words = append $words (print "--accept=" . | replace "$" "$$") }}{{ end }}
          {{- range $rehearse.removed }}{{ $words = append $words (print "--removed=" .) }}{{ end }}
          args: {{ toJson $words }}
          env:
            - {name: TMPDIR, value: /scratch/copy}
            {{- range $new.env }}
            {{- if not (regexMatch "^(TMPDIR$|BERTH_(ADMIN_|ADVERTISE|CLUSTER__|DATA_DIR|ENDPOINTS|LISTEN|PEER__|REGION|ZONE))" .name) }}
            - {{ toJson . }}
            {{- end }}
            {{- end }}
          {{- with $new.envFrom }}
          envFrom: {{ toJson . }}
          {{- end }}
          resources:
            {{- include "berth.resources" $rehearse.resources | nindent 12 }}
          securityContext:
            {{- toYaml .Values.containerSecurityContext | nindent 12 }}
          volumeMounts:
            - {name: copy, mountPath: /scratch/copy}
            - {name: previous, mountPath: /scratch/previous, readOnly: true}
            {{- range $volumes }}
            - {name: {{ .name }}, mountPath: /etc/berth/{{ .name }}, readOnly: true}
            {{- end }}
            {{- /* An archive in a folder is among them. */}}
            {{- range $nodes.extraVolumeMounts }}
            - {{ set (deepCopy .) "readOnly" true | toJson }}
            {{- end }}
      volumes:
        - {name: copy, emptyDir: { {{- with $rehearse.ephemeralSize }}sizeLimit: {{ . }}{{ end -}} }}
        - {name: previous, emptyDir: {}}
        {{- range concat $volumes $nodes.extraVolumes }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
{{- end }}
