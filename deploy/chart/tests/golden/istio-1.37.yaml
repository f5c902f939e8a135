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
        - ipBlock:
            cidr: 10.2.0.0/16
        - ipBlock:
            cidr: 10.3.0.0/16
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
        - ipBlock:
            cidr: 10.2.0.0/16
        - ipBlock:
            cidr: 10.3.0.0/16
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
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: berth
              app.kubernetes.io/instance: berth
              app.kubernetes.io/component: test
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
    - ports: [{port: 15008}]
    - ports: [{port: 15020}, {port: 15090}]
      from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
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
  expect: "5"
  # The chart compares later upgrades, and installs on kept volumes, with these.
  nodes: "2"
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
    - name: public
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
    helm.sh/chart: berth-0.8.0
  annotations:
    example.com/hostname: berth-nodes.eu-west.example.internal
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
    helm.sh/chart: berth-0.8.0
  annotations:
    traefik.ingress.kubernetes.io/service.serversscheme: h2c
spec:
  selector:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
  ports:
    - name: grpc
      port: 80
      targetPort: public
      appProtocol: kubernetes.io/h2c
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
        sidecar.istio.io/inject: "true"
      annotations:
        sidecar.istio.io/nativeSidecar: "true"
        traffic.sidecar.istio.io/excludeOutboundPorts: 7400,7490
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
            - name: BERTH_REGION
              value: "eu-west"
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
              value: "mtls"
            - name: BERTH_PEER__CERTIFICATE_FILE
              value: /etc/berth/peer/tls.crt
            - name: BERTH_PEER__KEY_FILE
              value: /etc/berth/peer/tls.key
            - name: BERTH_PEER__CA_FILE
              value: /etc/berth/peer/ca.crt
            - name: BERTH_PEER__NAMES
              value: "[\"berth\"]"
            - name: BERTH_NODES
              value: berth-nodes.$(POD_NAMESPACE).svc:7400,berth-nodes.eu-north.example.internal:7400,berth-nodes.us-east.example.internal:7400
            # With this, the commands that `berth` prints in this pod can be pasted into a terminal.
            - name: BERTHCLI_PREFIX
              value: "kubectl -n $(POD_NAMESPACE) get secret berth-keys -o 'jsonpath={.data.admin-key}' | base64 -d | kubectl -n $(POD_NAMESPACE) exec -i deploy/berth-gateways --"
            - name: BERTH_AUTH__MODE
              value: "api-keys"
            - name: BERTH_AUTH__KEYS_FILE
              value: /etc/berth/secrets/keys.toml
            # Signs the tokens of live histories, as it does without mTLS. So they stay valid through the switch.
            - name: BERTH_STREAM_SECRET
              valueFrom: {secretKeyRef: {name: berth-own, key: peer-secret, optional: true}}
            - name: BERTH_IDLE_TIMEOUT
              value: "100s"
          ports:
            - {name: public, containerPort: 8080}
            - {name: admin, containerPort: 8090}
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
            - {name: peer, mountPath: /etc/berth/peer, readOnly: true}
      volumes:
        - name: secrets
          secret:
            secretName: berth-own
            # 0440
            defaultMode: 288
            items:
              - {key: admin-keys.toml, path: admin-keys.toml}
              - {key: keys.toml, path: keys.toml}
        - name: peer
          secret:
            secretName: peer-tls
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
  replicas: 2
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
        istio.io/dataplane-mode: none
        sidecar.istio.io/inject: "false"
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
            - name: BERTH_REGION
              value: "eu-west"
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
              value: "mtls"
            - name: BERTH_PEER__CERTIFICATE_FILE
              value: /etc/berth/peer/tls.crt
            - name: BERTH_PEER__KEY_FILE
              value: /etc/berth/peer/tls.key
            - name: BERTH_PEER__CA_FILE
              value: /etc/berth/peer/ca.crt
            - name: BERTH_PEER__NAMES
              value: "[\"berth\"]"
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
              value: berth-nodes.$(POD_NAMESPACE).svc:7400,berth-nodes.eu-north.example.internal:7400,berth-nodes.us-east.example.internal:7400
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
            - name: BERTH_CLUSTER__ROUND_TRIP
              value: "80ms"
            - name: BERTH_CLUSTER__PREFERRED_REGIONS
              value: "[\"eu-west\",\"eu-north\"]"
            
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
            - {name: peer, mountPath: /etc/berth/peer, readOnly: true}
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
              - {key: admin-keys.toml, path: admin-keys.toml}
        - name: peer
          secret:
            secretName: peer-tls
            defaultMode: 288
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
    helm.sh/chart: berth-0.8.0
spec:
  parentRefs:
    - group: gateway.networking.k8s.io
      kind: Gateway
      name: public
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
        - {group: "", kind: Service, name: berth-grpc, port: 80, weight: 1}
    - matches:
        - method: {type: Exact, service: grpc.reflection.v1.ServerReflection}
        - method: {type: Exact, service: grpc.reflection.v1alpha.ServerReflection}
      backendRefs:
        - {group: "", kind: Service, name: berth-grpc, port: 80, weight: 1}
---
# Source: berth/templates/mesh.yaml
# `helm test` and Prometheus may be outside the mesh. The other ports keep the mode of the namespace.
apiVersion: security.istio.io/v1
kind: PeerAuthentication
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
  selector:
    matchLabels:
      app.kubernetes.io/name: berth
      app.kubernetes.io/instance: berth
      app.kubernetes.io/component: gateways
  portLevelMtls:
    "8090": {mode: PERMISSIVE}
---
# Source: berth/templates/mesh.yaml
# Istio's default retries may run a command without an idempotency key twice. These repeat only requests that no gateway has seen.
apiVersion: networking.istio.io/v1
kind: VirtualService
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
  hosts: [berth]
  http:
    - route:
        - destination: {host: berth}
      retries:
        attempts: 2
        retryOn: connect-failure,refused-stream
---
# Source: berth/templates/mesh.yaml
# Istio's default retries may run a command without an idempotency key twice. These repeat only requests that no gateway has seen.
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata:
  name: berth-grpc
  namespace: default
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/version: 0.8.0
    helm.sh/chart: berth-0.8.0
spec:
  hosts: [berth-grpc]
  http:
    - route:
        - destination: {host: berth-grpc}
      retries:
        attempts: 2
        retryOn: connect-failure,refused-stream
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
    istio.io/dataplane-mode: none
    sidecar.istio.io/inject: "false"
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
  containers:
    - name: status
      image: berth:0.8.0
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
