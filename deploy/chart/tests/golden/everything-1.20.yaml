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
    example.com/cost: shop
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
      from:
        # `berth recover` runs in a gateway's pod.
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: berth
              app.kubernetes.io/instance: berth
              app.kubernetes.io/component: gateways
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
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
    example.com/cost: shop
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
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: berth
              app.kubernetes.io/instance: berth
              app.kubernetes.io/component: test
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
---
# Source: berth/templates/gateways.yaml
apiVersion: policy/v1beta1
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
    example.com/cost: shop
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
apiVersion: policy/v1beta1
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
    example.com/cost: shop
    helm.sh/chart: berth-0.8.0
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: berth
      app.kubernetes.io/instance: berth
      app.kubernetes.io/component: nodes
---
# Source: berth/templates/secrets.yaml
# For nodes and gateways. Of API keys it holds hashes only.
apiVersion: v1
kind: Secret
metadata:
  name: berth-secrets
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: secrets
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    example.com/cost: shop
    helm.sh/chart: berth-0.8.0
type: Opaque
stringData:
  cluster-id: "example"
  peer-secret: "example-of-a-peer-secret"
  keys.toml: |
    [[keys]]
    name = "default"
    hash = "sha256:bbc32bd7b93867ae2c9b403910d0df23a1f131dd078bbf849f8d4822240fb59b"
    roles = ["write"]

    [[keys]]
    name = "shop"
    hash = "sha256:4567456745674567456745674567456745674567456745674567456745674567"
    roles = ["read","write:cart"]
  admin-keys.toml: |
    [[keys]]
    name = "default"
    hash = "sha256:b804351c418dd993f22a3ce4fc77866f2a6209e3454a698cef167470035b77ca"
    roles = ["admin"]
---
# Source: berth/templates/secrets.yaml
# For people and `helm test`. No node or gateway reads it.
apiVersion: v1
kind: Secret
metadata:
  name: berth-keys
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: secrets
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    example.com/cost: shop
    helm.sh/chart: berth-0.8.0
type: Opaque
stringData:
  api-key: "example-of-an-api-key-01"
  admin-key: "example-of-an-admin-key"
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
    example.com/cost: shop
    helm.sh/chart: berth-0.8.0
data:
  # How many nodes a first start waits for. Outside of the pods' template, so that scaling restarts no pod.
  expect: "5"
  # The chart compares later upgrades, and installs on kept volumes, with these.
  nodes: "5"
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
    example.com/cost: shop
    helm.sh/chart: berth-0.8.0
spec:
  type: LoadBalancer
  loadBalancerSourceRanges: ["203.0.113.0/24"]
  selector:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
  ports:
    - name: https
      port: 443
      targetPort: public
      appProtocol: kubernetes.io/wss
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
    example.com/cost: shop
    helm.sh/chart: berth-0.8.0
spec:
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
  ports:
    - {name: http-admin, port: 8090, targetPort: admin}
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
    example.com/cost: shop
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
# Source: berth/templates/routes.yaml
# The public port once more, for proxies that choose the protocol by the Service: gRPC needs HTTP/2, and REST is better off with HTTP/1.1.
apiVersion: v1
kind: Service
metadata:
  name: berth-grpc
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    example.com/cost: shop
    helm.sh/chart: berth-0.8.0
  annotations:
    traefik.ingress.kubernetes.io/service.serversscheme: https
spec:
  selector:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
  ports:
    - name: https
      port: 443
      targetPort: public
      appProtocol: https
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
    example.com/cost: shop
    helm.sh/chart: berth-0.8.0
spec:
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
        berth/revision: r179a9cc4ad
        example.com/cost: shop
    spec:
      enableServiceLinks: false
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      imagePullSecrets:
        - name: registry
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: gateways
              app.kubernetes.io/instance: berth
              app.kubernetes.io/name: berth
              berth/revision: r179a9cc4ad
          maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: gateways
              app.kubernetes.io/instance: berth
              app.kubernetes.io/name: berth
              berth/revision: r179a9cc4ad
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
                  berth/revision: r179a9cc4ad
              topologyKey: topology.kubernetes.io/zone
            weight: 100
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: gateways
                  app.kubernetes.io/instance: berth
                  app.kubernetes.io/name: berth
                  berth/revision: r179a9cc4ad
              topologyKey: kubernetes.io/hostname
            weight: 100
      containers:
        - name: gateway
          image: registry.example.com/berth@sha256:0123456789012345678901234567890123456789012345678901234567890123
          imagePullPolicy: IfNotPresent
          command: [/bin/berth-gateway]
          env:
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: BERTH_CLUSTER_ID
              valueFrom: {secretKeyRef: {name: berth-secrets, key: cluster-id}}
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
            - name: BERTH_CORS_ORIGINS
              value: "[\"https://shop.example\",\"https://admin.example\"]"
            - name: BERTH_IDLE_TIMEOUT
              value: "100s"
            - name: BERTH_RATE_LIMIT__REQUESTS
              value: "100"
            - name: BERTH_TELEMETRY__FORMAT
              value: "json"
            - name: BERTH_TELEMETRY__SAMPLE_RATIO
              value: "0.5"
            - name: OTEL_RESOURCE_ATTRIBUTES
              value: deployment.environment=test
          ports:
            - {name: public, containerPort: 8080}
            - {name: admin, containerPort: 8090}
          startupProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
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
            - {name: public, mountPath: /etc/berth/public, readOnly: true}
      volumes:
        - name: secrets
          secret:
            secretName: berth-secrets
            # 0440
            defaultMode: 288
            items:
              - {key: peer-secret, path: peer-secret}
              - {key: admin-keys.toml, path: admin-keys.toml}
              - {key: keys.toml, path: keys.toml}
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
    example.com/cost: shop
    helm.sh/chart: berth-0.8.0
spec:
  replicas: 5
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
        berth/revision: rea49900795
        example.com/cost: shop
      annotations:
        example.com/team: shop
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
      imagePullSecrets:
        - name: registry
      topologySpreadConstraints:
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: nodes
              app.kubernetes.io/instance: berth
              app.kubernetes.io/name: berth
              berth/revision: rea49900795
          maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
        - labelSelector:
            matchLabels:
              app.kubernetes.io/component: nodes
              app.kubernetes.io/instance: berth
              app.kubernetes.io/name: berth
              berth/revision: rea49900795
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
                  berth/revision: rea49900795
              topologyKey: topology.kubernetes.io/zone
            weight: 100
          - podAffinityTerm:
              labelSelector:
                matchLabels:
                  app.kubernetes.io/component: nodes
                  app.kubernetes.io/instance: berth
                  app.kubernetes.io/name: berth
                  berth/revision: rea49900795
              topologyKey: kubernetes.io/hostname
            weight: 100
      tolerations:
        - effect: NoSchedule
          key: dedicated
          operator: Equal
          value: berth
      serviceAccountName: berth-archive
      containers:
        - name: node
          image: registry.example.com/shop-nodes:7
          imagePullPolicy: IfNotPresent
          env:
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: BERTH_CLUSTER__ID
              valueFrom: {secretKeyRef: {name: berth-secrets, key: cluster-id}}
            - name: BERTH_ZONE
              value: "zone-a"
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
            # The size at which the pod is evicted, which its file system does not show.
            - name: BERTH_STORE__DISK_LIMIT
              value: "21474836480B"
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
            - name: BERTH_CLUSTER__SPLIT
              value: "manual"
            - name: BERTH_CLUSTER__SHARDS_PER_NODE
              value: "4"
            - name: BERTH_CLUSTER__SHARD_SIZE
              value: "8GiB"
            - name: BERTH_CLUSTER__REPLICAS
              value: "3"
            - name: BERTH_CLUSTER__REPLACE_AFTER
              value: "30s"
            - name: BERTH_CLUSTER__SUCCESSOR_WAIT
              value: "60s"
            # Half of the grace period, so that a late drain raises its alert before the pod is killed.
            - name: BERTH_CLUSTER__DRAIN_DEADLINE
              value: "10800s"
            - name: BERTH_ARCHIVE__URL
              value: "s3://backups/berth"
            - name: BERTH_ARCHIVE__RESTORE
              value: "2026-01-31T12:00:00Z"
            - name: BERTH_ARCHIVE__RESTORE_FROM
              value: "gs://other/berth"
            - name: BERTH_ARCHIVE__KEY_FILE
              value: /etc/berth/archive/archive-key
            - name: BERTH_ARCHIVE__OLD_KEY_FILES
              value: "[\"/etc/berth/archive-old-keys/berth-archive-2025\",\"/etc/berth/archive-old-keys/berth-archive-2024\"]"
            - name: SSL_CERT_FILE
              value: /etc/berth/archive-ca/ca.crt
            - name: BERTH_FEED__KINDS
              value: "cart,account"
            - name: BERTH_FEED__KEEP
              value: "2h"
            - name: BERTH_INDEXES
              value: "[{kind = \"cart\", on = [\"status\",\"@updated\"], with = [\"totalCents\"]}]"
            - name: BERTH_SHARD__RESIDENT_BYTES_MAX
              value: "512MiB"
            - name: BERTH_SHARD__WINDOW_KEYS_MAX
              value: "4000000"
            - name: BERTH_TELEMETRY__FORMAT
              value: "json"
            - name: BERTH_TELEMETRY__SAMPLE_RATIO
              value: "0.5"
            - name: BERTH_WEIGHT
              value: "2"
          envFrom:
            - secretRef: {name: berth-s3}
          ports:
            - {name: peer, containerPort: 7400}
            - {name: admin, containerPort: 7490}
          startupProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 150
          livenessProbe:
            httpGet: {path: /livez, port: admin}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: 1
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secrets, mountPath: /etc/berth/secrets, readOnly: true}
            - {name: archive, mountPath: /etc/berth/archive, readOnly: true}
            - {name: archive-old-keys, mountPath: /etc/berth/archive-old-keys, readOnly: true}
            - {name: archive-ca, mountPath: /etc/berth/archive-ca, readOnly: true}
      volumes:
        - name: data
          emptyDir:
            sizeLimit: 20Gi
        - name: secrets
          secret:
            secretName: berth-secrets
            # 0440
            defaultMode: 288
            items:
              - {key: peer-secret, path: peer-secret}
              - {key: admin-keys.toml, path: admin-keys.toml}
        - name: archive
          secret:
            secretName: berth-archive
            defaultMode: 288
        - name: archive-old-keys
          projected:
            defaultMode: 288
            sources:
              - secret: {name: "berth-archive-2025", items: [{key: archive-key, path: "berth-archive-2025"}]}
              - secret: {name: "berth-archive-2024", items: [{key: archive-key, path: "berth-archive-2024"}]}
        - name: archive-ca
          projected:
            sources:
              - configMap: {name: "company-authority", items: [{key: "bundle.pem", path: ca.crt}]}
---
# Source: berth/templates/gateways.yaml
apiVersion: autoscaling/v2beta2
kind: HorizontalPodAutoscaler
metadata:
  name: berth-gateways
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    example.com/cost: shop
    helm.sh/chart: berth-0.8.0
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: berth-gateways}
  minReplicas: 2
  maxReplicas: 10
  metrics:
    - type: Resource
      resource:
        name: cpu
        target: {type: Utilization, averageUtilization: 70}
---
# Source: berth/templates/routes.yaml
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: berth
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    example.com/cost: shop
    helm.sh/chart: berth-0.8.0
  annotations:
    alb.ingress.kubernetes.io/backend-protocol: HTTPS
    alb.ingress.kubernetes.io/healthcheck-path: /readyz
    appgw.ingress.kubernetes.io/backend-protocol: https
    appgw.ingress.kubernetes.io/connection-draining: "true"
    appgw.ingress.kubernetes.io/connection-draining-timeout: "30"
    appgw.ingress.kubernetes.io/health-probe-path: /readyz
    appgw.ingress.kubernetes.io/health-probe-port: "8080"
    appgw.ingress.kubernetes.io/request-timeout: "60"
    nginx.ingress.kubernetes.io/backend-protocol: HTTPS
    nginx.ingress.kubernetes.io/proxy-body-size: 2m
    nginx.ingress.kubernetes.io/proxy-buffer-size: 16k
    nginx.ingress.kubernetes.io/proxy-next-upstream: error timeout
    nginx.ingress.kubernetes.io/proxy-next-upstream-tries: "2"
    nginx.ingress.kubernetes.io/proxy-read-timeout: "60"
spec:
  ingressClassName: nginx
  tls:
    - hosts:
      - berth.example.com
      secretName: berth-tls
  rules:
    - host: "berth.example.com"
      http:
        paths:
          - path: /
            pathType: Prefix
            backend:
              service: {name: berth, port: {number: 443}}
---
# Source: berth/templates/routes.yaml
# ingress-nginx chooses the protocol for a whole Ingress, so gRPC has one of its own.
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata:
  name: berth-grpc
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    example.com/cost: shop
    helm.sh/chart: berth-0.8.0
  annotations:
    nginx.ingress.kubernetes.io/backend-protocol: GRPCS
    nginx.ingress.kubernetes.io/proxy-body-size: 2m
    nginx.ingress.kubernetes.io/proxy-buffer-size: 16k
    nginx.ingress.kubernetes.io/proxy-next-upstream: error timeout
    nginx.ingress.kubernetes.io/proxy-next-upstream-tries: "2"
    nginx.ingress.kubernetes.io/proxy-read-timeout: "3600"
spec:
  ingressClassName: nginx
  tls:
    - hosts:
      - berth.example.com
      secretName: berth-tls
  rules:
    - host: "berth.example.com"
      http:
        paths:
          - path: /berth.v1.Entities/
            pathType: ImplementationSpecific
            backend:
              service: {name: berth-grpc, port: {number: 443}}
          - path: /berth.v1.Histories/
            pathType: ImplementationSpecific
            backend:
              service: {name: berth-grpc, port: {number: 443}}
          - path: /berth.v1.Feed/
            pathType: ImplementationSpecific
            backend:
              service: {name: berth-grpc, port: {number: 443}}
          - path: /berth.v1.Queries/
            pathType: ImplementationSpecific
            backend:
              service: {name: berth-grpc, port: {number: 443}}
          - path: /berth.v1.References/
            pathType: ImplementationSpecific
            backend:
              service: {name: berth-grpc, port: {number: 443}}
          - path: /berth.v1.Rollups/
            pathType: ImplementationSpecific
            backend:
              service: {name: berth-grpc, port: {number: 443}}
          - path: /berth.v1.Workflows/
            pathType: ImplementationSpecific
            backend:
              service: {name: berth-grpc, port: {number: 443}}
          - path: /grpc.health.v1.Health/
            pathType: ImplementationSpecific
            backend:
              service: {name: berth-grpc, port: {number: 443}}
          - path: /grpc.reflection.v1.ServerReflection/
            pathType: ImplementationSpecific
            backend:
              service: {name: berth-grpc, port: {number: 443}}
          - path: /grpc.reflection.v1alpha.ServerReflection/
            pathType: ImplementationSpecific
            backend:
              service: {name: berth-grpc, port: {number: 443}}
---
# Source: berth/templates/routes.yaml
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata:
  name: berth
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    example.com/cost: shop
    helm.sh/chart: berth-0.8.0
spec:
  parentRefs:
    - group: gateway.networking.k8s.io
      kind: Gateway
      name: public
      namespace: gateways
  hostnames: ["grpc.example.com"]
  rules:
    - matches:
        - method: {type: Exact, service: berth.v1.Entities}
        - method: {type: Exact, service: berth.v1.Histories}
        - method: {type: Exact, service: berth.v1.Feed}
        - method: {type: Exact, service: berth.v1.Queries}
        - method: {type: Exact, service: berth.v1.References}
        - method: {type: Exact, service: berth.v1.Rollups}
        - method: {type: Exact, service: berth.v1.Workflows}
        - method: {type: Exact, service: grpc.health.v1.Health}
      backendRefs:
        - {group: "", kind: Service, name: berth-grpc, port: 443, weight: 1}
    - matches:
        - method: {type: Exact, service: grpc.reflection.v1.ServerReflection}
        - method: {type: Exact, service: grpc.reflection.v1alpha.ServerReflection}
      backendRefs:
        - {group: "", kind: Service, name: berth-grpc, port: 443, weight: 1}
---
# Source: berth/templates/routes.yaml
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata:
  name: berth
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    example.com/cost: shop
    helm.sh/chart: berth-0.8.0
spec:
  parentRefs:
    - group: gateway.networking.k8s.io
      kind: Gateway
      name: public
      namespace: gateways
  hostnames: ["berth.example.com"]
  rules:
    - matches:
        - path: {type: PathPrefix, value: /}
      backendRefs:
        - {group: "", kind: Service, name: berth, port: 443, weight: 1}
      timeouts:
        request: 0s
    - matches:
        - path: {type: PathPrefix, value: /berth.v1.Entities}
        - path: {type: PathPrefix, value: /berth.v1.Histories}
        - path: {type: PathPrefix, value: /berth.v1.Feed}
        - path: {type: PathPrefix, value: /berth.v1.Queries}
        - path: {type: PathPrefix, value: /berth.v1.References}
        - path: {type: PathPrefix, value: /berth.v1.Rollups}
        - path: {type: PathPrefix, value: /berth.v1.Workflows}
        - path: {type: PathPrefix, value: /grpc.health.v1.Health}
      backendRefs:
        - {group: "", kind: Service, name: berth-grpc, port: 443, weight: 1}
      timeouts:
        request: 0s
    - matches:
        - path: {type: PathPrefix, value: /grpc.reflection.v1.ServerReflection}
        - path: {type: PathPrefix, value: /grpc.reflection.v1alpha.ServerReflection}
      backendRefs:
        - {group: "", kind: Service, name: berth-grpc, port: 443, weight: 1}
      timeouts:
        request: 0s
---
# Source: berth/templates/monitoring.yaml
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: berth
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: monitoring
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    example.com/cost: shop
    helm.sh/chart: berth-0.8.0
spec:
  groups:
    - name: berth
      rules:
        - alert: BerthShardsWithoutOwner
          # The nodes' numbers count only while no gateway makes a diagnosis.
          expr: |
            max(berth_gateway_findings{namespace="default", service="berth-admin", code=~"no-cluster|quorum-lost|no-owner"}) > 0
              or ((sum(berth_node_owned_shards{namespace="default", service="berth-nodes"}) or vector(0)) < (max(berth_node_cluster_shards{namespace="default", service="berth-nodes"}) or vector(1))
                unless on () berth_gateway_findings{namespace="default", service="berth-admin"})
          for: 1m
          labels: {namespace: "default", release: "berth", severity: critical}
          annotations:
            summary: Some entities cannot be read or written.
            description: For a minute, some shards have had no owner, or a gateway has not reached theirs. Requests to them are answered with 503.
            findings: no-cluster, quorum-lost, no-owner
            runbook: >-
              Run `berth status` (`helm test` shows it too); it names the shards and what they wait for. If node pods are gone or not ready, see
              `kubectl describe pod`, and give them room to start. With two of three copies alive a shard recovers by itself. If the disks of a majority
              are lost for good, `berth recover` makes the shard anew from the copy that is left; `helm test --logs` prints the command.
        - alert: BerthDrainCannotFinish
          expr: max by (pod) (berth_node_drain_blocked{namespace="default", service="berth-nodes"}) > 0
          for: 1m
          labels: {namespace: "default", release: "berth", severity: critical}
          annotations:
            summary: A node that is stopping cannot hand over its shards.
            description: "{{ $labels.pod }} still holds copies that the shards need. Kubernetes kills it when its grace period ends, and shards may then lose their quorum."
            findings: drain-blocked
            runbook: >-
              Act within nodes.terminationGracePeriodSeconds of the pod's deletion, 6 hours by default, and do not delete the pod with --force. If the nodes
              were scaled down, by hand or by an autoscaler, scale them back to at least cluster.replicas; if a new pod is pending, give it room. The drain then
              finishes by itself. `helm test --logs` shows what it waits for. If it is too late, see BerthShardsWithoutOwner.
        - alert: BerthClusterReplacedEmpty
          expr: max(berth_gateway_cluster_replaced{namespace="default", service="berth-admin", data="empty"}) > 0
          labels: {namespace: "default", release: "berth", severity: critical}
          annotations:
            summary: An empty cluster has replaced the one that had the data.
            description: All nodes were lost with their data, and new nodes have founded a cluster without restoring an archive. The gateways answer 503.
            findings: cluster-replaced
            runbook: >-
              Start the nodes on their old disks if those exist. If an archive exists, install a release with archive.restoreFrom and archive.successor;
              name the folder of the old cluster, whose id is in the gateways' logs. To prevent another loss, set archive.url or install with volumes.
              To go on without the data, restart the gateways, which also ends the alert.
        - alert: BerthClusterRestored
          expr: max(berth_gateway_cluster_replaced{namespace="default", service="berth-admin", data="restored"}) > 0
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: A cluster that was restored from the archive has replaced the earlier one.
            description: All nodes were lost with their data. The new cluster serves what the archive had, which may lack the last acknowledged writes.
            findings: cluster-restored
            runbook: >-
              The nodes' logs say up to which time each shard was restored. Repeat or reconcile the writes after that time, and find out why all node pods were
              lost at once. The alert ends when the gateways are restarted.
        - alert: BerthDiskFault
          expr: max by (pod, fault) (berth_node_disk_faults{namespace="default", service="berth-nodes", fault!~"repairing|no-sound-copy|no-room-for-repair|files-missing"}) > 0
          for: 30s
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: A node has a fault of its disk or its files.
            description: "{{ $labels.pod }} has the fault {{ $labels.fault }}."
            findings: disk-hangs, files-put-back, worn-out, replicas-differ
            runbook: Run `berth status`, which describes the fault, and follow the runbook "A damaged disk" in the manual.
        - alert: BerthLastCopyAtRisk
          expr: max by (pod, fault) (berth_node_disk_faults{namespace="default", service="berth-nodes", fault=~"no-sound-copy|no-room-for-repair|files-missing"}) > 0
          for: 2m
          labels: {namespace: "default", release: "berth", severity: critical}
          annotations:
            summary: A node cannot repair its files, and may have the last copy of some data.
            description: "{{ $labels.pod }} has had the fault {{ $labels.fault }} for two minutes."
            findings: no-sound-copy, no-room-for-repair, files-missing
            runbook: Delete neither the pod nor its volume. Run `berth status`, and follow the runbook "A damaged disk" in the manual.
        - alert: BerthDiskRepaired
          expr: max by (pod) (berth_node_recent_repairs{namespace="default", service="berth-nodes"}) > 0
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: A node has found damaged files.
            description: "{{ $labels.pod }} has replaced damaged files {{ $value }} times within the last day."
            findings: disk-repaired, repairing
            runbook: >-
              The node rebuilds its replicas from the others, and `berth status --check` passes once that is done. Check the machine's disk and memory.
              The alert ends after a day.
        - alert: BerthCheckOverdue
          expr: max by (pod) (berth_node_scrub_age_seconds{namespace="default", service="berth-nodes"} > 604800 or berth_node_comparison_age_seconds{namespace="default", service="berth-nodes"} > 604800)
          for: 1h
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: Stored data has not been checked for a week.
            description: "{{ $labels.pod }} has not finished verifying its files, or comparing the replicas of a shard, for more than a week."
            findings: check-overdue
            runbook: Ask the admin port of a node for /v1/cluster/comparison, which says what the pass waits for. See "Compare replicas" in the manual.
        - alert: BerthCopiesContradict
          expr: sum by (pod) (berth_node_conflicting_shards{namespace="default", service="berth-nodes"}) > 0
          for: 1m
          labels: {namespace: "default", release: "berth", severity: critical}
          annotations:
            summary: Copies of a shard differ.
            description: "{{ $labels.pod }} has {{ $value }} shards whose copies differ or have two owners. This must never be, and does not heal."
            findings: contradiction
            runbook: >-
              Do not restart or scale nodes. Ask the admin port of a node for /v1/cluster/hashes, which names the shard and the nodes that differ.
              Save the logs and the data folders of these nodes, and report it as a bug of Berth.
        - alert: BerthNodesMissing
          expr: (count(berth_node_owned_shards{namespace="default", service="berth-nodes"}) or vector(0)) < vector(5)
          for: 10m
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: Nodes are missing.
            description: Only {{ $value }} nodes have answered Prometheus for 10 minutes.
            runbook: >-
              See `kubectl get pods` and the events of the pods of nodes. A pending pod lacks room; a crashing one says why in its last log line. The cluster
              works on as long as each shard has a majority of its copies, so replace what is missing before another node goes.
        - alert: BerthCopiesMissing
          expr: |
            sum(berth_node_hosted_shards{namespace="default", service="berth-nodes"}) < 3 * max(berth_node_cluster_shards{namespace="default", service="berth-nodes"})
              unless on () berth_gateway_findings{namespace="default", service="berth-admin", code="restoring"} > 0
          for: 15m
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: Some shards have fewer copies than they should.
            description: There are {{ $value }} copies of shards, fewer than configured, for 15 minutes. Another loss could make data unavailable.
            findings: replicas-missing
            runbook: >-
              Run `berth status`, which shows moves with their progress. If nodes are missing, bring them back. If moves do not get on, look for full disks
              and for warnings in the logs of nodes.
        - alert: BerthSplitStuck
          expr: max(berth_node_cluster_shards{namespace="default", service="berth-nodes"}) < max(berth_node_planned_shards{namespace="default", service="berth-nodes"}) and changes(max(berth_node_cluster_shards{namespace="default", service="berth-nodes"})[30m:1m]) == 0
          for: 30m
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: Some shards cannot split.
            description: The cluster has stayed at {{ $value }} shards for 30 minutes or more, fewer than planned. The shards that wait go on serving.
            runbook: >-
              Run `berth status`, which names the shards and why they wait. Usually a node is away or short of disk. The splits go on by themselves
              once that is repaired.
        - alert: BerthSplitOverdue
          expr: max(berth_node_split_wanted{namespace="default", service="berth-nodes"}) > 0
          for: 6h
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: The cluster needs more shards, and does not split by itself.
            description: For 6 hours the cluster has needed more shards. It splits only after it has been healthy and unchanged for cluster.split_after.
            runbook: >-
              Run `berth status`, which names the obstacle under "Automatic split", or the time left if cluster.split_after is that long. Remove the
              obstacle, or run `berth split --to N --confirm`, where N is twice the present number. If you want no more shards,
              set cluster.split to "manual".
        - alert: BerthDiskFills
          expr: berth_node_disk_free_bytes{namespace="default", service="berth-nodes"} < 2e9
          for: 5m
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: The disk of a node is nearly full.
            description: "{{ $labels.pod }} has {{ $value | humanize1024 }}B left. A node without room stores no more writes."
            runbook: >-
              See on the dashboard whether Berth's data grows or something else on the machine does. With volumes, raise nodes.persistence.size: the chart
              then names the steps. Without them, make room on the machine, or cordon it and delete the pod once all other nodes are ready. If data
              grows on all nodes, you can also add nodes. See shared/manual/operate/full-disk.md.
        - alert: BerthDiskWillFill
          # Not in the first hours of a pod, while it receives its copies.
          expr: >-
            predict_linear(berth_node_disk_free_bytes{namespace="default", service="berth-nodes"}[6h], 3 * 86400) < 0
            and berth_node_disk_free_bytes{namespace="default", service="berth-nodes"} offset 12h
          for: 1h
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: The disk of a node will be full within three days.
            description: "{{ $labels.pod }} loses free space so fast that none is left in three days."
            runbook: >-
              See on the dashboard whether Berth's data grows or something else on the machine does. Add nodes, or enlarge the disks as in
              shared/manual/operate/full-disk.md. When most disks are nearly full, commands are refused and reads go on.
        - alert: BerthErasureLate
          expr: berth_node_erasure_age_seconds{namespace="default", service="berth-nodes"} > 18 * 3600
          for: 30m
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: Erased data may stay in a node's files for more than a day.
            description: "{{ $labels.pod }} may still have data that was erased {{ $value | humanizeDuration }} ago."
            findings: erasure-late
            runbook: >-
              Run `berth status`, and look for a lack of room, an unfinished repair, or an archive that is behind. See
              shared/manual/operate/erased-data.md.
        - alert: BerthErasureBlocked
          expr: berth_node_erasure_blocked{namespace="default", service="berth-nodes"} > 0
          for: 1h
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: A node cannot take erased data out of its files.
            description: "{{ $labels.pod }} may keep erased data, for the cause {{ $labels.cause }}."
            findings: erasure-blocked
            runbook: >-
              For no-room, enlarge the disk by what `berth status` names, so that a copy of the store fits. For kept-files, finish the repair of
              the damaged disk, or remove the foreign files that it names. See shared/manual/operate/erased-data.md.
        - alert: BerthArchiveBehind
          expr: |
            timestamp(berth_node_archive_restorable_timestamp_seconds{namespace="default", service="berth-nodes"})
              - berth_node_archive_restorable_timestamp_seconds{namespace="default", service="berth-nodes"} > 60
          for: 5m
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: A restore would lack new writes.
            description: "A restore would lack the writes of the last {{ $value | humanizeDuration }} on {{ $labels.pod }}. They would be lost with all disks."
            findings: archive-behind
            runbook: >-
              `berth status` names the cause once a request to the storage has failed, and the node's log has the details. Writers notice nothing,
              and what is missing is archived as soon as the storage takes it. See "The lag is high" in shared/manual/operate/backup.md.
        - alert: BerthGatewayWithoutNodes
          expr: berth_gateway_nodes_connected{namespace="default", service="berth-admin"} == 0
          for: 1m
          labels: {namespace: "default", release: "berth", severity: critical}
          annotations:
            summary: A gateway reaches no node.
            description: "{{ $labels.pod }} has been connected to no node for a minute, and is not ready."
            runbook: >-
              Its log names the reason. Check that node pods run, that the nodes' headless Service lists their addresses, that a NetworkPolicy lets the
              gateway reach port 7400, and that nodes and gateways have the same cluster id and peer secret or certificates.
        - alert: BerthRequestsFail
          # It begins only if the share was too high a minute ago, and is so in the latest scrape. `for` would let it begin after an outage,
          # which stays in the range for five minutes.
          expr: |
            (
              sum(rate(berth_gateway_outcomes_total{namespace="default", service="berth-admin", outcome=~"failed|abandoned"}[5m]))
                / sum(rate(berth_gateway_outcomes_total{namespace="default", service="berth-admin"}[5m])) > 0.01
            ) and (
              sum(rate(berth_gateway_outcomes_total{namespace="default", service="berth-admin", outcome=~"failed|abandoned"}[5m] offset 1m))
                / sum(rate(berth_gateway_outcomes_total{namespace="default", service="berth-admin"}[5m] offset 1m)) > 0.01
            ) and (
              sum(irate(berth_gateway_outcomes_total{namespace="default", service="berth-admin", outcome=~"failed|abandoned"}[5m]))
                / sum(irate(berth_gateway_outcomes_total{namespace="default", service="berth-admin"}[5m])) > 0.01
              or count(ALERTS{alertname="BerthRequestsFail", alertstate="firing"})
            )
          labels: {namespace: "default", release: "berth", severity: critical}
          annotations:
            summary: Requests fail.
            description: "{{ $value | humanizePercentage }} of the requests of the last 5 minutes have failed, or hung until their clients gave up."
            findings: requests-fail
            runbook: >-
              503 means that a shard has no owner: see BerthShardsWithoutOwner. 504 means that a node did not answer in time: compare the nodes' processor time
              and disk latency. 500 means that a kind's code has failed. The console lists the commands under Failures. See
              shared/manual/operate/failed-requests.md.
        - alert: BerthCommandsSlow
          expr: |
            histogram_quantile(0.99, sum by (le) (
              rate(berth_gateway_served_seconds_bucket{namespace="default", service="berth-admin", sort="command"}[2m]))) > 1
          for: 10m
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: Commands are slow.
            description: One in a hundred commands has taken more than {{ $value | humanizeDuration }} for 10 minutes.
            runbook: >-
              Activity in the console shows whether slow commands wait, load, decide or commit.
              A commit waits for the disks of a majority of copies. Compare the nodes on the dashboard. One slow node points to its disk or machine: cordon
              the machine, and delete the pod. A volume stays with its pod, so if that is slow, replace it as in shared/manual/operate/full-disk.md.
              If all are slow, add nodes or faster disks.
        - alert: BerthRequestsRefused
          expr: |
            sum(rate(berth_gateway_outcomes_total{namespace="default", service="berth-admin", outcome="overloaded"}[2m]))
              / sum(rate(berth_gateway_outcomes_total{namespace="default", service="berth-admin"}[2m])) > 0.05
          for: 10m
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: There is more load than the cluster takes on.
            description: "{{ $value | humanizePercentage }} of all requests have been refused with 429 for 10 minutes. Nothing of them was applied."
            findings: requests-refused
            runbook: >-
              If berth_gateway_full_total{bound="entity"} grows, one entity is asked for too often: spread its load over several. If bound="gateway" grows, add
              nodes, or gateways where their processors are busy. If neither grows, a caller exceeds rate_limit, or a node's own limits are reached: its log
              and settings under [shard] and [journal] say which.
        - alert: BerthBuildIsStuck
          expr: |
            max by (pod) (berth_node_building_replicas{namespace="default", service="berth-nodes"}) > 0
              and max by (pod) (changes(berth_node_backfilled_entities{namespace="default", service="berth-nodes"}[15m])) == 0
              and max by (pod) (changes(berth_node_derived_rows_removed{namespace="default", service="berth-nodes"}[15m])) == 0
          for: 5m
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: The feed or an index is not being built.
            description: "{{ $labels.pod }} has made no progress with {{ $value }} replicas for 15 minutes."
            runbook: >-
              The build pauses while the free space is below store.reserve: enlarge the disk, or remove the new setting. Otherwise the node's log names the
              cause. The node is not ready until the build ends.
        - alert: BerthConsumersLag
          expr: max(berth_node_consumer_lag_seconds{namespace="default", service="berth-nodes"}) > 300
          for: 5m
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: A consumer group is behind the feed.
            description: "A consumer group is {{ $value | humanizeDuration }} behind."
            runbook: >-
              GET /v1/entities/berth-consumer?include=state shows the groups and their partitions. Start the members of a group that has none, or add members
              to one that is slow. Delete a group that is no longer used.
        - alert: BerthMessagesParked
          expr: sum(berth_node_parked_messages{namespace="default", service="berth-nodes"}) > 0
          for: 10m
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: Messages between entities cannot be handled.
            description: "{{ $value }} messages are parked. Later ones between the same entities wait behind them."
            findings: messages-parked
            runbook: >-
              GET /v1/agenda on the nodes' admin ports lists them, and the logs name the causes. Deploy code that handles them, and they run by themselves.
              Or drop them with DELETE /v1/agenda/parked/CAUSE.
        - alert: BerthCallsHeld
          expr: sum by (endpoint) (berth_node_calls_held{namespace="default", service="berth-nodes"}) > 0
          for: 1m
          labels: {namespace: "default", release: "berth", severity: critical}
          annotations:
            summary: A restored cluster sends no calls to endpoints.
            description: "{{ $value }} calls to {{ $labels.endpoint }} wait for an operator."
            findings: calls-held
            runbook: >-
              If this is the real cluster and not a copy, reconcile with the provider, and run `berth calls release`. It shows what would be sent,
              and sends it with --confirm.
        - alert: BerthCallsLate
          expr: |
            max by (endpoint) (berth_node_call_oldest_seconds{namespace="default", service="berth-nodes"}) > 300
              unless sum by (endpoint) (berth_node_calls_held{namespace="default", service="berth-nodes"}) > 0
          for: 1m
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: An endpoint does not answer calls.
            description: "The oldest call to {{ $labels.endpoint }} has waited for {{ $value | humanizeDuration }}."
            findings: calls-fail
            runbook: "`berth calls` shows the last failure. Calls end at their deadlines, or at once with `berth calls end ENDPOINT --confirm`."
        - alert: BerthNodeGivesWay
          # A slow node takes its shards back now and then, to see whether it has recovered. That must not end the alert.
          expr: |
            max by (node) (max_over_time(berth_gateway_findings{namespace="default", service="berth-admin", code="node-gives-way"}[2m])) > 0
          for: 10m
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: A node is slow or unreachable, and leaves its shards to the others.
            description: "{{ $labels.node }} has reported that for 10 minutes."
            findings: node-gives-way
            runbook: >-
              `berth status` names the node and the cause. Check its processor limit, its machine and the firewall, or replace it. See
              shared/manual/operate/unreachable.md.
        - alert: BerthCallsKeepFailing
          # The second part is for rare calls: one has failed again, and none has succeeded for a day.
          expr: |
            sum by (endpoint, kind) (increase(berth_node_call_outcomes_total{namespace="default", service="berth-nodes", outcome="failed"}[10m]))
                / sum by (endpoint, kind) (increase(berth_node_call_outcomes_total{namespace="default", service="berth-nodes"}[10m])) > 0.5
              or (sum by (endpoint, kind) (increase(berth_node_call_outcomes_total{namespace="default", service="berth-nodes", outcome="failed"}[20m])) > 0
                and sum by (endpoint, kind) (increase(berth_node_call_outcomes_total{namespace="default", service="berth-nodes", outcome="failed"}[1d] offset 20m)) > 0
                unless sum by (endpoint, kind) (increase(berth_node_call_outcomes_total{namespace="default", service="berth-nodes", outcome="succeeded"}[1d])) > 0)
          for: 15m
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: Most calls of a kind to an endpoint fail.
            description: "The calls of {{ $labels.kind }} to {{ $labels.endpoint }} keep ending without a status of 2xx."
            runbook: >-
              `berth calls` shows the endpoint's last failure, and the nodes' logs or the calls' results have the statuses. Check the credentials and the
              provider's account. Calls that have ended are not sent again, so their kind must repeat them.
        - alert: BerthCommandKeepsFailing
          # The second part adds the failures of scripts that no command has. The third is for rare commands, and fires when one fails
          # again within a day.
          expr: |
            sum by (kind, command) (increase(berth_node_command_failures_total{namespace="default", service="berth-nodes"}[10m])) > 0
              or sum by (kind, command) (increase(berth_node_script_failures_total{namespace="default", service="berth-nodes"}[10m])) > 0
              or (sum by (kind, command) (increase(berth_node_command_failures_total{namespace="default", service="berth-nodes"}[20m])) > 0
                and sum by (kind, command) (increase(berth_node_command_failures_total{namespace="default", service="berth-nodes"}[1d] offset 20m)) > 0)
          for: 15m
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: A kind's code keeps failing for one command.
            description: "The command {{ $labels.command }} of {{ $labels.kind }} keeps failing, so its clients get 500, or its messages and timers wait."
            runbook: >-
              The nodes' logs have the cause and the trace id, and the console lists the failures of scripts. Repair the kind, or roll it back.
              See shared/manual/operate/failed-requests.md.
        - alert: BerthTimersOrMessagesStopped
          expr: |
            sum by (pod) (increase(berth_node_stopped_timers_total{namespace="default", service="berth-nodes"}[15m]))
              + sum by (pod) (increase(berth_node_stopped_messages_total{namespace="default", service="berth-nodes"}[15m])) > 0
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: A timer has failed, or a limit has stopped a timer or message.
            description: "On {{ $labels.pod }}, that happened about {{ $value | humanize }} times in 15 minutes."
            findings: timers-fail
            runbook: >-
              The node's log names the cause, such as a state beyond 1 MiB. Repair the kind.
              Timers and parked messages then run by themselves, but only you can retry a message to a full entity.
        - alert: BerthCredentialsRefused
          expr: |
            sum(rate(berth_gateway_auth_refusals_total{namespace="default", service="berth-admin"}[2m]))
              + (sum(rate(berth_node_auth_refusals_total{namespace="default", service="berth-nodes"}[2m])) or vector(0)) > 1
          for: 15m
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: Many requests have no valid credential.
            description: "{{ $value | humanize }} requests per second have been refused for 15 minutes."
            runbook: >-
              The label `reason` says what is wrong, and the logs name it too. After a key was replaced, a client may still use the old one: put its hash back
              into auth.keys until all have the new one. Otherwise somebody may be guessing: see who connects.
        - alert: BerthCriticalFinding
          expr: |
            max by (code, node) (berth_gateway_findings{namespace="default", service="berth-admin", severity="critical",
              code!~"no-cluster|quorum-lost|no-owner|drain-blocked|cluster-replaced|no-sound-copy|no-room-for-repair|files-missing|contradiction|requests-fail|calls-held|keys-missing|certificate-expired"}) > 0
          for: 1m
          labels: {namespace: "default", release: "berth", severity: critical}
          annotations:
            summary: Requests fail, or data may be lost.
            description: "The finding {{ $labels.code }}{{ with $labels.node }} on {{ . }}{{ end }} has lasted for a minute."
            runbook: >-
              Run `berth status` (`helm test --logs` shows it too), which describes the finding and names its runbook. If it shows none, ask the other
              gateways. shared/manual/operate/runbooks.md lists all codes.
        - alert: BerthWarningFinding
          expr: |
            max by (code, node) (berth_gateway_findings{namespace="default", service="berth-admin", severity="warning",
              code!~"cluster-restored|disk-hangs|files-put-back|worn-out|node-gives-way|replicas-differ|disk-repaired|repairing|check-overdue|replicas-missing|erasure-late|erasure-blocked|archive-behind|requests-refused|messages-parked|timers-fail|calls-fail|certificate-expiring"}) > 0
          for: 10m
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: The cluster has lost redundancy, or needs attention.
            description: "The finding {{ $labels.code }}{{ with $labels.node }} on {{ . }}{{ end }} has lasted for 10 minutes."
            runbook: >-
              Run `berth status` (`helm test --logs` shows it too), which describes the finding and names its runbook. If it shows none, ask the other
              gateways. shared/manual/operate/runbooks.md lists all codes.
        - alert: BerthGatewaysDown
          expr: |
            absent(berth_gateway_nodes_connected{namespace="default", service="berth-admin"})
          for: 1m
          labels: {namespace: "default", release: "berth", severity: critical}
          annotations:
            summary: No gateway answers.
            description: "Prometheus has had no metrics of any gateway for a minute, so probably all requests fail."
            runbook: >-
              See `kubectl get pods` and the last log lines of the gateways. If they run, see why Prometheus cannot scrape them, because most other alerts
              depend on that. See shared/manual/operate/unreachable.md.
        - alert: BerthGatewaysMissing
          expr: |
            max by (pod) (up{namespace="default", service="berth-admin"}) == 0
              or count(berth_gateway_nodes_connected{namespace="default", service="berth-admin"}) < 2
          for: 10m
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: A gateway is missing.
            description: "{{ or $labels.pod \"A gateway\" }} has not answered Prometheus for 10 minutes."
            runbook: >-
              See `kubectl get pods`. A pending pod lacks room; a crashing one says why in its last log line. See shared/manual/operate/unreachable.md.
        - alert: BerthTokenKeysMissing
          expr: |
            max by (pod) (berth_gateway_findings{namespace="default", service="berth-admin", code="keys-missing"}) > 0
          for: 1m
          labels: {namespace: "default", release: "berth", severity: critical}
          annotations:
            summary: A gateway cannot check some credentials.
            description: "{{ $labels.pod }} has had no keys of an issuer for a minute, so its tokens are answered with 503."
            findings: keys-missing
            runbook: >-
              The gateway's log names the issuer and the cause. See shared/manual/operate/token-keys.md.
        - alert: BerthCertificateExpiring
          expr: |
            max by (node) (berth_gateway_findings{namespace="default", service="berth-admin", code="certificate-expiring"}) > 0
          for: 10m
          labels: {namespace: "default", release: "berth", severity: warning}
          annotations:
            summary: A certificate will soon expire.
            description: "{{ or $labels.node \"A gateway\" }} has a certificate that has not been renewed."
            findings: certificate-expiring
            runbook: >-
              `berth status` names the port and the time. Replace the certificate as in shared/manual/operate/certificates.md.
        - alert: BerthCertificateExpired
          expr: |
            max by (node) (berth_gateway_findings{namespace="default", service="berth-admin", code="certificate-expired"}) > 0
          for: 1m
          labels: {namespace: "default", release: "berth", severity: critical}
          annotations:
            summary: A certificate has expired.
            description: "{{ or $labels.node \"A gateway\" }} has an expired certificate, so new connections fail."
            findings: certificate-expired
            runbook: >-
              `berth status` names the port and the time. Replace the certificate as in shared/manual/operate/certificates.md.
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
    example.com/cost: shop
    helm.sh/chart: berth-0.8.0
    release: prometheus
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: berth
      app.kubernetes.io/instance: berth
  endpoints:
    - port: http-admin
      path: /metrics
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
    example.com/cost: shop
    helm.sh/chart: berth-0.8.0
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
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
  imagePullSecrets:
    - name: registry
  containers:
    - name: status
      image: registry.example.com/berth@sha256:0123456789012345678901234567890123456789012345678901234567890123
      imagePullPolicy: IfNotPresent
      command: [/bin/berth, status, --check, --url, "http://berth-admin:8090", --token-file, /etc/berth/keys/admin-key]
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
  volumes:
    - name: keys
      secret:
        secretName: berth-keys
        defaultMode: 288
        items: [{key: admin-key, path: admin-key}]
