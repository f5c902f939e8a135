---
# Source: berth/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: berth-nodes
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: nodes
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    helm.sh/chart: berth-0.8.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: berth
      app.kubernetes.io/instance: berth
      app.kubernetes.io/component: nodes
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7400}]
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: berth
              app.kubernetes.io/instance: berth
              app.kubernetes.io/component: nodes
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: berth
              app.kubernetes.io/instance: berth
              app.kubernetes.io/component: gateways
    - ports: [{port: 7490}]
---
# Source: berth/templates/networkpolicy.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: berth-gateways
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    helm.sh/chart: berth-0.8.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: berth
      app.kubernetes.io/instance: berth
      app.kubernetes.io/component: gateways
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 8080}]
    - ports: [{port: 8090}]
    - ports: [{port: 4143}]
    - ports: [{port: 4191}]
---
# Source: berth/templates/replicate.yaml
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: berth-replicate
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: replicate
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    helm.sh/chart: berth-0.8.0
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: berth
      app.kubernetes.io/instance: berth
      app.kubernetes.io/component: replicate
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 9083}]
    - ports: [{port: 4143}]
    - ports: [{port: 4191}]
---
# Source: berth/templates/gateways.yaml
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: berth-gateways
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    helm.sh/chart: berth-0.8.0
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: berth
      app.kubernetes.io/instance: berth
      app.kubernetes.io/component: gateways
---
# Source: berth/templates/nodes.yaml
# One at a time: a second node that goes could take the majority of a shard's copies with it.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: berth-nodes
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: nodes
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    helm.sh/chart: berth-0.8.0
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: berth
      app.kubernetes.io/instance: berth
      app.kubernetes.io/component: nodes
---
# Source: berth/templates/mesh.yaml
# The pods' identity in the mesh.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: berth-gateways
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    helm.sh/chart: berth-0.8.0
automountServiceAccountToken: false
---
# Source: berth/templates/mesh.yaml
# The pods' identity in the mesh.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: berth-replicate
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: replicate
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    helm.sh/chart: berth-0.8.0
automountServiceAccountToken: false
---
# Source: berth/templates/nodes.yaml
apiVersion: v1
kind: ConfigMap
metadata:
  name: berth-nodes
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: nodes
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    helm.sh/chart: berth-0.8.0
data:
  # How many nodes a first start waits for. Outside of the pods' template, so that scaling restarts no pod.
  expect: "3"
  # The chart compares later upgrades, and installs on kept volumes, with these.
  nodes: "3"
  shards: "auto"
  replicas: "3"
---
# Source: berth/templates/gateways.yaml
# Where clients go.
apiVersion: v1
kind: Service
metadata:
  name: berth
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    helm.sh/chart: berth-0.8.0
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
  ports:
    - name: https
      port: 80
      targetPort: public
---
# Source: berth/templates/gateways.yaml
# The admin ports of gateways, apart from the public one, because that may be open to the world. It lists pods that are not ready too,
# because they can tell why the cluster does not serve.
apiVersion: v1
kind: Service
metadata:
  name: berth-admin
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    helm.sh/chart: berth-0.8.0
spec:
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
  ports:
    - {name: https-admin, port: 8090, targetPort: admin}
---
# Source: berth/templates/nodes.yaml
# Where nodes and gateways find the nodes. It lists pods that are not ready too, because they are ready only once there is a cluster.
apiVersion: v1
kind: Service
metadata:
  name: berth-nodes
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: nodes
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    helm.sh/chart: berth-0.8.0
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: nodes
  ports:
    - {name: tcp-peer, port: 7400, targetPort: peer}
    - {name: http-admin, port: 7490, targetPort: admin}
---
# Source: berth/templates/replicate.yaml
# For Prometheus.
apiVersion: v1
kind: Service
metadata:
  name: berth-replicate
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: replicate
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    helm.sh/chart: berth-0.8.0
spec:
  selector:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: replicate
  ports:
    - {name: http-admin, port: 9083, targetPort: admin}
---
# Source: berth/templates/gateways.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: berth-gateways
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    helm.sh/chart: berth-0.8.0
spec:
  replicas: 2
  selector:
    matchLabels:
      app.kubernetes.io/name: berth
      app.kubernetes.io/instance: berth
      app.kubernetes.io/component: gateways
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: berth
        app.kubernetes.io/instance: berth
        app.kubernetes.io/component: gateways
      annotations:
        config.alpha.linkerd.io/proxy-enable-native-sidecar: "true"
        config.beta.linkerd.io/proxy-enable-native-sidecar: "true"
        config.linkerd.io/proxy-enable-native-sidecar: "true"
        config.linkerd.io/skip-inbound-ports: "8090"
        config.linkerd.io/skip-outbound-ports: 7400,7490
        linkerd.io/inject: enabled
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      serviceAccountName: berth-gateways
      terminationGracePeriodSeconds: 60
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: gateways
              app.kubernetes.io/instance: berth
              app.kubernetes.io/name: berth
          matchLabelKeys:
          - pod-template-hash
          maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: gateways
              app.kubernetes.io/instance: berth
              app.kubernetes.io/name: berth
          matchLabelKeys:
          - pod-template-hash
          maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: gateways
                  app.kubernetes.io/instance: berth
                  app.kubernetes.io/name: berth
              matchLabelKeys:
              - pod-template-hash
              topologyKey: topology.kubernetes.io/zone
            weight: 100
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: gateways
                  app.kubernetes.io/instance: berth
                  app.kubernetes.io/name: berth
              matchLabelKeys:
              - pod-template-hash
              topologyKey: kubernetes.io/hostname
            weight: 100
      containers:
        - name: gateway
          image: berth:0.8.0
          imagePullPolicy: IfNotPresent
          command: [/bin/berth-gateway]
          env:
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: BERTH_CLUSTER_ID
              valueFrom: {secretKeyRef: {name: berth-own, key: cluster-id}}
            - name: BERTH_ZONE
              # Empty where Kubernetes does not set the label, which means no zone.
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - name: BERTH_LISTEN
              value: "0.0.0.0:8080"
            - name: BERTH_ADMIN_LISTEN
              value: "0.0.0.0:8090"
            - name: BERTH_ADMIN_METRICS_OPEN
              value: "true"
            - name: BERTH_ADMIN_AUTH__MODE
              value: "api-keys"
            - name: BERTH_ADMIN_AUTH__KEYS_FILE
              value: /etc/berth/secrets/admin-keys.toml
            - name: BERTH_PEER__SECURITY
              value: "secret"
            - name: BERTH_PEER__SECRET_FILE
              value: /etc/berth/secrets/peer-secret
            - name: BERTH_NODES
              value: berth-nodes.$(POD_NAMESPACE).svc:7400
            # With this, the commands that `berth` prints in this pod can be pasted into a terminal.
            - name: BERTHCLI_PREFIX
              value: "kubectl -n $(POD_NAMESPACE) get secret berth-keys -o 'jsonpath={.data.admin-key}' | base64 -d | kubectl -n $(POD_NAMESPACE) exec -i deploy/berth-gateways --"
            - name: BERTH_AUTH__MODE
              value: "api-keys"
            - name: BERTH_AUTH__KEYS_FILE
              value: /etc/berth/secrets/keys.toml
            - name: BERTH_TLS__CERTIFICATE_FILE
              value: /etc/berth/public/tls.crt
            - name: BERTH_TLS__KEY_FILE
              value: /etc/berth/public/tls.key
            - name: BERTH_ADMIN_TLS__CERTIFICATE_FILE
              value: /etc/berth/admin/tls.crt
            - name: BERTH_ADMIN_TLS__KEY_FILE
              value: /etc/berth/admin/tls.key
            - name: BERTH_ADMIN_URL
              value: https://localhost:8090
            - name: BERTH_CA_FILE
              value: /etc/berth/admin/ca.crt
            - name: BERTH_IDLE_TIMEOUT
              value: "100s"
          ports:
            - {name: public, containerPort: 8080}
            - {name: admin, containerPort: 8090}
          startupProbe:
            httpGet: {path: /livez, port: admin, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 150
            terminationGracePeriodSeconds: 30
          livenessProbe:
            httpGet: {path: /livez, port: admin, scheme: HTTPS}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 30
          readinessProbe:
            httpGet: {path: /readyz, port: admin, scheme: HTTPS}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 250m
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: secrets, mountPath: /etc/berth/secrets, readOnly: true}
            - {name: admin, mountPath: /etc/berth/admin, readOnly: true}
            - {name: public, mountPath: /etc/berth/public, readOnly: true}
      volumes:
        - name: secrets
          secret:
            secretName: berth-own
            # 0440
            defaultMode: 288
            items:
              - {key: peer-secret, path: peer-secret}
              - {key: admin-keys.toml, path: admin-keys.toml}
              - {key: keys.toml, path: keys.toml}
        - name: admin
          secret:
            secretName: admin-tls
            defaultMode: 288
        - name: public
          secret:
            secretName: public-tls
            defaultMode: 288
---
# Source: berth/templates/nodes.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: berth-nodes
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: nodes
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    helm.sh/chart: berth-0.8.0
spec:
  replicas: 3
  selector:
    matchLabels:
      app.kubernetes.io/name: berth
      app.kubernetes.io/instance: berth
      app.kubernetes.io/component: nodes
  # One by one: a new node takes over before an old one ends.
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  # Above the time in which one node hands everything over.
  progressDeadlineSeconds: 22200
  template:
    metadata:
      labels:
        app.kubernetes.io/name: berth
        app.kubernetes.io/instance: berth
        app.kubernetes.io/component: nodes
      annotations:
        linkerd.io/inject: disabled
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 21600
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: nodes
              app.kubernetes.io/instance: berth
              app.kubernetes.io/name: berth
          matchLabelKeys:
          - pod-template-hash
          maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: nodes
              app.kubernetes.io/instance: berth
              app.kubernetes.io/name: berth
          matchLabelKeys:
          - pod-template-hash
          maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: nodes
                  app.kubernetes.io/instance: berth
                  app.kubernetes.io/name: berth
              matchLabelKeys:
              - pod-template-hash
              topologyKey: topology.kubernetes.io/zone
            weight: 100
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: nodes
                  app.kubernetes.io/instance: berth
                  app.kubernetes.io/name: berth
              matchLabelKeys:
              - pod-template-hash
              topologyKey: kubernetes.io/hostname
            weight: 100
      containers:
        - name: node
          image: berth:0.8.0
          imagePullPolicy: IfNotPresent
          command: [/bin/berth-node]
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: BERTH_CLUSTER__ID
              valueFrom: {secretKeyRef: {name: berth-own, key: cluster-id}}
            - name: BERTH_ZONE
              # Empty where Kubernetes does not set the label, which means no zone.
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
            - name: BERTH_LISTEN
              value: "0.0.0.0:7400"
            - name: BERTH_ADMIN_LISTEN
              value: "0.0.0.0:7490"
            - name: BERTH_ADMIN_METRICS_OPEN
              value: "true"
            - name: BERTH_ADMIN_AUTH__MODE
              value: "api-keys"
            - name: BERTH_ADMIN_AUTH__KEYS_FILE
              value: /etc/berth/secrets/admin-keys.toml
            - name: BERTH_PEER__SECURITY
              value: "secret"
            - name: BERTH_PEER__SECRET_FILE
              value: /etc/berth/secrets/peer-secret
            - name: BERTH_MACHINE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            # For `berth verify` in this pod, whose root file system is read-only.
            - name: TMPDIR
              value: /data
            - name: BERTH_ADVERTISE
              value: "$(POD_IP):7400"
            - name: BERTH_DATA_DIR
              value: /data/node
            # The pod's limit, also one from a LimitRange. Without any, this is the machine's allocatable storage.
            - name: POD_STORAGE_LIMIT
              valueFrom: {resourceFieldRef: {resource: limits.ephemeral-storage, divisor: "1"}}
            - name: BERTH_STORE__POD_LIMIT
              value: "$(POD_STORAGE_LIMIT)B"
            # By default, the kubelet evicts pods when less than this is free on the disk with its images.
            - name: BERTH_STORE__EVICTION_PERCENT
              value: "15"
            - name: BERTH_CLUSTER__SEEDS
              value: berth-nodes.$(POD_NAMESPACE).svc:7400
            - name: BERTH_CLUSTER__EXPECT
              valueFrom: {configMapKeyRef: {name: berth-nodes, key: expect}}
            - name: BERTH_CLUSTER__REPLICAS
              value: "3"
            - name: BERTH_CLUSTER__REPLACE_AFTER
              value: "30s"
            - name: BERTH_CLUSTER__SUCCESSOR_WAIT
              value: "60s"
            # Half of the grace period, so that a late drain raises its alert before the pod is killed.
            - name: BERTH_CLUSTER__DRAIN_DEADLINE
              value: "10800s"
            
          ports:
            - {name: peer, containerPort: 7400}
            - {name: admin, containerPort: 7490}
          startupProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 150
            terminationGracePeriodSeconds: 30
          livenessProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 30
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            limits:
              memory: 1536Mi
            requests:
              cpu: 250m
              memory: 1536Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /etc/berth/secrets, readOnly: true}
      volumes:
        - name: data
          emptyDir:
            {}
        - name: secrets
          secret:
            secretName: berth-own
            # 0440
            defaultMode: 288
            items:
              - {key: peer-secret, path: peer-secret}
              - {key: admin-keys.toml, path: admin-keys.toml}
---
# Source: berth/templates/replicate.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: berth-replicate-asia
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: replicate
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    berth/peer: asia
    helm.sh/chart: berth-0.8.0
spec:
  # A second pod would only repeat the work. While there is none, the peer keeps its changes.
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: berth
      app.kubernetes.io/instance: berth
      app.kubernetes.io/component: replicate
      berth/peer: asia
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: berth
        app.kubernetes.io/instance: berth
        app.kubernetes.io/component: replicate
        berth/peer: asia
      annotations:
        config.alpha.linkerd.io/proxy-enable-native-sidecar: "true"
        config.beta.linkerd.io/proxy-enable-native-sidecar: "true"
        config.linkerd.io/proxy-enable-native-sidecar: "true"
        config.linkerd.io/skip-inbound-ports: "9083"
        linkerd.io/inject: enabled
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      serviceAccountName: berth-replicate
      terminationGracePeriodSeconds: 30
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: replicate
              app.kubernetes.io/instance: berth
              app.kubernetes.io/name: berth
          matchLabelKeys:
          - pod-template-hash
          maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: replicate
              app.kubernetes.io/instance: berth
              app.kubernetes.io/name: berth
          matchLabelKeys:
          - pod-template-hash
          maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: replicate
                  app.kubernetes.io/instance: berth
                  app.kubernetes.io/name: berth
              matchLabelKeys:
              - pod-template-hash
              topologyKey: topology.kubernetes.io/zone
            weight: 100
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: replicate
                  app.kubernetes.io/instance: berth
                  app.kubernetes.io/name: berth
              matchLabelKeys:
              - pod-template-hash
              topologyKey: kubernetes.io/hostname
            weight: 100
      containers:
        - name: replicate
          image: berth:0.8.0
          imagePullPolicy: IfNotPresent
          command: [/bin/berth-connect, replicate]
          args:
            - "--from=https://asia.example.com"
            - "--to=https://berth.$(POD_NAMESPACE).svc:80"
            - --from-token-file=/etc/berth/replicate/from-token
            - --to-ca-file=/etc/berth/replicate/to-ca
            - --to-token-file=/etc/berth/replicate/to-token
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: BERTH_CONNECT_ADMIN_LISTEN
              value: "0.0.0.0:9083"
          ports:
            - {name: admin, containerPort: 9083}
          startupProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 150
            terminationGracePeriodSeconds: 30
          livenessProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 30
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 100m
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: secrets, mountPath: /etc/berth/replicate, readOnly: true}
      volumes:
        - name: secrets
          projected:
            defaultMode: 288
            sources:
              - secret: {name: "replicate-key", items: [{key: "api-key", path: from-token}]}
              - secret: {name: "public-tls", items: [{key: "ca.crt", path: to-ca}]}
              - secret: {name: "replicate-key", items: [{key: "api-key", path: to-token}]}
---
# Source: berth/templates/replicate.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: berth-replicate-us
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: replicate
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    berth/peer: us
    helm.sh/chart: berth-0.8.0
spec:
  # A second pod would only repeat the work. While there is none, the peer keeps its changes.
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: berth
      app.kubernetes.io/instance: berth
      app.kubernetes.io/component: replicate
      berth/peer: us
  strategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 1, maxUnavailable: 0}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: berth
        app.kubernetes.io/instance: berth
        app.kubernetes.io/component: replicate
        berth/peer: us
      annotations:
        config.alpha.linkerd.io/proxy-enable-native-sidecar: "true"
        config.beta.linkerd.io/proxy-enable-native-sidecar: "true"
        config.linkerd.io/proxy-enable-native-sidecar: "true"
        config.linkerd.io/skip-inbound-ports: "9083"
        linkerd.io/inject: enabled
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      serviceAccountName: berth-replicate
      terminationGracePeriodSeconds: 30
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: replicate
              app.kubernetes.io/instance: berth
              app.kubernetes.io/name: berth
          matchLabelKeys:
          - pod-template-hash
          maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: replicate
              app.kubernetes.io/instance: berth
              app.kubernetes.io/name: berth
          matchLabelKeys:
          - pod-template-hash
          maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: replicate
                  app.kubernetes.io/instance: berth
                  app.kubernetes.io/name: berth
              matchLabelKeys:
              - pod-template-hash
              topologyKey: topology.kubernetes.io/zone
            weight: 100
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: replicate
                  app.kubernetes.io/instance: berth
                  app.kubernetes.io/name: berth
              matchLabelKeys:
              - pod-template-hash
              topologyKey: kubernetes.io/hostname
            weight: 100
      containers:
        - name: replicate
          image: berth:0.8.0
          imagePullPolicy: IfNotPresent
          command: [/bin/berth-connect, replicate]
          args:
            - "--from=https://us.example.com"
            - "--to=https://berth.$(POD_NAMESPACE).svc:80"
            - --from-ca-file=/etc/berth/replicate/from-ca
            - --from-token-file=/etc/berth/replicate/from-token
            - --to-ca-file=/etc/berth/replicate/to-ca
            - --to-token-file=/etc/berth/replicate/to-token
            - --kind=crdt-counter
            - --kind=crdt-set
          terminationMessagePolicy: FallbackToLogsOnError
          env:
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: BERTH_CONNECT_ADMIN_LISTEN
              value: "0.0.0.0:9083"
          ports:
            - {name: admin, containerPort: 9083}
          startupProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 150
            terminationGracePeriodSeconds: 30
          livenessProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 30
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 100m
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: secrets, mountPath: /etc/berth/replicate, readOnly: true}
      volumes:
        - name: secrets
          projected:
            defaultMode: 288
            sources:
              - secret: {name: "us-authority", items: [{key: "ca.crt", path: from-ca}]}
              - secret: {name: "us-key", items: [{key: "key", path: from-token}]}
              - secret: {name: "public-tls", items: [{key: "ca.crt", path: to-ca}]}
              - secret: {name: "replicate-key", items: [{key: "api-key", path: to-token}]}
---
# Source: berth/templates/monitoring.yaml
# Finds the port http-admin of both Services that have one.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: berth
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: monitoring
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    helm.sh/chart: berth-0.8.0
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: berth
      app.kubernetes.io/instance: berth
  endpoints:
    - port: http-admin
      path: /metrics
      interval: 15s
    - port: https-admin
      path: /metrics
      scheme: https
      tlsConfig:
        serverName: berth-admin.default.svc
        ca: {secret: {name: admin-tls, key: ca.crt}}
      interval: 15s
---
# Source: berth/templates/tests/status.yaml
apiVersion: v1
kind: Pod
metadata:
  name: berth-test
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: test
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    helm.sh/chart: berth-0.8.0
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
    linkerd.io/inject: disabled
spec:
  restartPolicy: Never
  enableServiceLinks: false
  automountServiceAccountToken: false
  securityContext:
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    runAsGroup: 65532
    runAsNonRoot: true
    runAsUser: 65532
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: status
      image: berth:0.8.0
      imagePullPolicy: IfNotPresent
      command: [/bin/berth, status, --check, --url, "https://berth-admin.default.svc:8090", --ca-file, /etc/berth/admin/ca.crt, --token-file, /etc/berth/keys/admin-key]
      env:
        - name: BERTHCLI_PREFIX
          value: "kubectl -n default get secret berth-keys -o 'jsonpath={.data.admin-key}' | base64 -d | kubectl -n default exec -i deploy/berth-gateways --"
      resources:
        requests: {cpu: 10m, memory: 32Mi}
        limits: {memory: 128Mi}
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop:
          - ALL
        readOnlyRootFilesystem: true
      volumeMounts:
        - {name: keys, mountPath: /etc/berth/keys, readOnly: true}
        - {name: admin, mountPath: /etc/berth/admin, readOnly: true}
  volumes:
    - name: admin
      secret:
        secretName: admin-tls
        items: [{key: ca.crt, path: ca.crt}]
    - name: keys
      secret:
        secretName: berth-keys
        defaultMode: 288
        items: [{key: admin-key, path: admin-key}]
