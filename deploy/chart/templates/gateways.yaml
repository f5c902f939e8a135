{{- include "berth.prepare" . }}
{{- $gateways := .Values.gateways }}
{{- $component := dict "root" . "component" "gateways" }}
{{- $full := include "berth.fullname" . }}
{{- $name := printf "%s-gateways" $full }}
{{- $settings := mergeOverwrite (deepCopy .Values.settings) (deepCopy $gateways.settings) }}
{{- $owned := dict "listen" "see ipFamily" "admin_listen" "see ipFamily" "path_prefix" "use gateways.pathPrefix" "nodes" "it is the nodes' Service" "cluster_id" "use clusterId" "zone" "use gateways.zone" "region" "use region" "tls" "use gateways.tls" "peer" "use peer" "auth" "use auth" "mcp" "use mcp" "admin_auth" "use adminAuth" "admin_metrics_open" "use adminAuth.metricsOpen" }}
{{- $adminTls := not (empty $gateways.adminTls.existingSecret) }}
{{- if $adminTls }}{{ $_ := set $owned "admin_tls" "use gateways.adminTls" }}{{ end }}
{{- include "berth.checkOwned" (dict "where" "gateways.settings" "settings" $settings "owned" $owned) }}
{{- include "berth.checkPublicTls" . }}
{{- $given := include "berth.variablesByName" $gateways.extraEnv | fromJson }}
# Where clients go.
apiVersion: v1
kind: Service
{{ include "berth.metadata" (dict "root" $ "component" "gateways" "name" $full "annotations" (include "berth.serviceAnnotations" $ | fromJson)) }}
spec:
  type: {{ $gateways.service.type }}
  {{- with $gateways.service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    {{- include "berth.selector" $component | nindent 4 }}
  ports:
    - name: {{ include "berth.publicPortName" . }}
      port: {{ $gateways.service.port }}
      targetPort: public
      {{- with $gateways.service.appProtocol }}
      appProtocol: {{ toYaml . }}
      {{- end }}
---
# The admin ports of gateways, apart from the public one, because that may be open to the world. It lists pods that are not ready too,
# because they can tell why the cluster does not serve.
apiVersion: v1
kind: Service
{{ include "berth.metadata" (dict "root" $ "component" "gateways" "name" (print $full "-admin")) }}
spec:
  publishNotReadyAddresses: true
  selector:
    {{- include "berth.selector" $component | nindent 4 }}
  ports:
    - {name: {{ ternary "https" "http" $adminTls }}-admin, port: 8090, targetPort: admin}
---
apiVersion: apps/v1
kind: Deployment
{{ include "berth.metadata" (dict "root" $ "component" "gateways" "name" $name) }}
spec:
  {{- if $gateways.autoscaling.enabled }}
  {{- /* The present number, as in berth.nodeCount. If an upgrade dropped the field, Kubernetes would go to one pod. */}}
  {{- with dig "spec" "replicas" 0 (lookup "apps/v1" "Deployment" .Release.Namespace $name) }}
  replicas: {{ . }}
  {{- end }}
  {{- else if hasKey $gateways "replicas" }}
  replicas: {{ $gateways.replicas }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "berth.selector" $component | nindent 6 }}
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  template:
    {{- include "berth.podMetadata" $component | nindent 4 }}
    spec:
      {{- include "berth.podSettings" (merge (dict "of" $gateways) $component) | nindent 6 }}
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
            {{- /* For `berth` in this pod. Releases before 0.3.0 refuse these variables. */}}
            {{- if not (regexMatch ":v?0\\.[12]\\.[0-9]+(@|$)" (include "berth.image" (dict "root" .))) }}
            {{- range $name, $value := dict "BERTH_ADMIN_URL" "https://localhost:8090" "BERTH_CA_FILE" "/etc/berth/admin/ca.crt" }}
            {{- if not (hasKey $given $name) }}
            - name: {{ $name }}
              value: {{ $value }}
            {{- end }}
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
          {{- include "berth.probes" (dict "scheme" (ternary "HTTPS" "" $adminTls) "readiness" (include "berth.gatewayReadiness" .)) | nindent 10 }}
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
{{- if $gateways.disruptionBudget }}
---
apiVersion: {{ ternary "policy/v1" "policy/v1beta1" (semverCompare ">=1.21-0" .Capabilities.KubeVersion.Version) }}
kind: PodDisruptionBudget
{{ include "berth.metadata" (dict "root" $ "component" "gateways" "name" $name) }}
spec:
  {{- include "berth.disruptionBudget" $component | nindent 2 }}
{{- end }}
{{- if $gateways.autoscaling.enabled }}
---
apiVersion: {{ ternary "autoscaling/v2" "autoscaling/v2beta2" (semverCompare ">=1.23-0" .Capabilities.KubeVersion.Version) }}
kind: HorizontalPodAutoscaler
{{ include "berth.metadata" (dict "root" $ "component" "gateways" "name" $name) }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: {{ $name }}}
  minReplicas: {{ $gateways.autoscaling.minReplicas }}
  maxReplicas: {{ $gateways.autoscaling.maxReplicas }}
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: {{ $gateways.autoscaling.targetCPUUtilizationPercentage }}}
{{- end }}
