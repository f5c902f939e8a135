{{/* The template of the gateways' pods, indented for gateways.yaml. It stands apart, so that its hash can name its revision. */}}
{{- define "berth.gatewayPod" }}
    {{- $times := include "berth.gatewayTimes" . | fromJson }}
    {{- $gateways := .Values.gateways }}
    {{- $component := dict "root" . "component" "gateways" }}
    {{- $settings := mergeOverwrite (deepCopy .Values.settings) (deepCopy $gateways.settings) $times.settings }}
    {{- $adminTls := not (empty $gateways.adminTls.existingSecret) }}
    {{- $given := include "berth.variablesByName" $gateways.extraEnv | fromJson }}
    {{- include "berth.podMetadata" $component | nindent 4 }}
    spec:
      {{- include "berth.podSettings" (merge (dict "of" $gateways "grace" $times.grace) $component) | nindent 6 }}
      containers:
        - name: gateway
          image: {{ include "berth.image" (dict "root" .) }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/bin/berth-gateway]
          env:
            {{- include "berth.commonVariables" (merge (dict "zone" $gateways.zone "idVariable" "BERTH_CLUSTER_ID") $component) | nindent 12 }}
            - name: BERTH_NODES
              value: {{ include "berth.seeds" . }}
            # With this, the commands that `berth` prints in this pod can be pasted into a terminal.
            - name: BERTHCLI_PREFIX
              value: {{ include "berth.commandPrefix" (dict "root" . "namespace" "$(POD_NAMESPACE)") | quote }}
            {{- include "berth.authVariables" (dict "table" "BERTH_AUTH" "where" "auth" "auth" .Values.auth "extraEnv" $gateways.extraEnv "file" "keys.toml") | trim | nindent 12 }}
            {{- with include "berth.mcpVariables" . | trim }}{{ . | nindent 12 }}{{ end }}
            {{- /* Without credentials, browsers may use only listed names. The list takes no wildcards. */}}
            {{- if and (eq .Values.auth.mode "off") (not (hasKey $settings "allowed_hosts")) (not (hasKey $given "BERTH_ALLOWED_HOSTS")) }}
            {{- $hosts := list }}
            {{- range $route, $field := dict "ingress" "hosts" "httpRoute" "hostnames" }}
            {{- with get $.Values $route }}{{ if .enabled }}{{ range get . $field | default list | compact }}
            {{- if not (contains "*" .) }}{{ $hosts = append $hosts . }}{{ end }}
            {{- end }}{{ end }}{{ end }}
            {{- end }}
            {{- with $hosts }}
            - name: BERTH_ALLOWED_HOSTS
              value: {{ uniq . | toJson | quote }}
            {{- end }}
            {{- end }}
            {{- with include "berth.pathPrefix" . }}
            - name: BERTH_PATH_PREFIX
              value: {{ . }}
            {{- end }}
            {{- if $gateways.tls.existingSecret }}
            - name: BERTH_TLS__CERTIFICATE_FILE
              value: /etc/berth/public/tls.crt
            - name: BERTH_TLS__KEY_FILE
              value: /etc/berth/public/tls.key
            {{- end }}
            {{- if $adminTls }}
            - name: BERTH_ADMIN_TLS__CERTIFICATE_FILE
              value: /etc/berth/admin/tls.crt
            - name: BERTH_ADMIN_TLS__KEY_FILE
              value: /etc/berth/admin/tls.key
            {{- /* For `berth` in this pod. */}}
            {{- range $name, $value := dict "BERTH_ADMIN_URL" "https://localhost:8090" "BERTH_CA_FILE" "/etc/berth/admin/ca.crt" }}
            {{- if not (hasKey $given $name) }}
            - name: {{ $name }}
              value: {{ $value }}
            {{- end }}
            {{- end }}
            {{- end }}
            {{- if and (eq .Values.peer.security "mtls") (not $settings.stream_secret) (not (hasKey $given "BERTH_STREAM_SECRET")) }}
            # Signs the tokens of live histories, as it does without mTLS. So they stay valid through the switch.
            - name: BERTH_STREAM_SECRET
              valueFrom: {secretKeyRef: {name: {{ include "berth.secret" . | toYaml }}, key: {{ .Values.peer.secretEntry }}, optional: true}}
            {{- end }}
            {{- with include "berth.variables" (dict "where" "gateways.settings" "prefix" "BERTH_" "settings" $settings) | trim }}
            {{- . | nindent 12 }}
            {{- end }}
            {{- with $gateways.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - {name: public, containerPort: 8080}
            - {name: admin, containerPort: 8090}
          {{- include "berth.probes" (dict "root" $ "scheme" (ternary "HTTPS" "" $adminTls) "readiness" (include "berth.gatewayReadiness" .)) | nindent 10 }}
          resources:
            {{- include "berth.resources" $gateways.resources | nindent 12 }}
          securityContext:
            {{- toYaml .Values.containerSecurityContext | nindent 12 }}
          volumeMounts:
            {{- with include "berth.secretMounts" $component | trim }}
            {{- . | nindent 12 }}
            {{- end }}
            {{- if $gateways.tls.existingSecret }}
            - {name: public, mountPath: /etc/berth/public, readOnly: true}
            {{- end }}
            {{- with $gateways.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        {{- with include "berth.secretVolumes" $component | trim }}
        {{- . | nindent 8 }}
        {{- end }}
        {{- with $gateways.tls.existingSecret }}
        - name: public
          secret:
            secretName: {{ toYaml . }}
            defaultMode: 288
        {{- end }}
        {{- with $gateways.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
{{- end }}
