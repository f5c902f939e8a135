# A Berth cluster for `kubectl apply`, in any namespace. It is rendered from the chart in deploy/chart; do not edit it, but run
# `deploy/check --write`. It holds no secrets. Create them first, in the same namespace:
#
#   API_KEY=$(openssl rand -hex 24) ADMIN_KEY=$(openssl rand -hex 24)
#   keys() {
#     printf '[[keys]]\nname = "default"\nhash = "sha256:%s"\nroles = ["%s"]\n' "$(printf %s "$1" | sha256sum | head -c 64)" "$2"
#   }
#   kubectl create secret generic berth-keys --from-literal=api-key="$API_KEY" --from-literal=admin-key="$ADMIN_KEY"
#   kubectl create secret generic berth-secrets \
#     --from-literal=cluster-id="$(openssl rand -hex 8)" --from-literal=peer-secret="$(openssl rand -hex 24)" \
#     --from-literal=keys.toml="$(keys "$API_KEY" write)" --from-literal=admin-keys.toml="$(keys "$ADMIN_KEY" admin)"
#
# berth-keys is for you: no pod reads it. The image is berth:VERSION; deploy/image makes it.
#
# These nodes have neither volumes nor a backup, so ALL DATA IS LOST with their pods. For data that matters, begin with
# berth.yaml, or render the chart with archive.url. If `kubectl get statefulset berth-nodes` finds nodes, apply berth.yaml.
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: berth-nodes
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: nodes
    app.kubernetes.io/version: 0.8.0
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
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: berth-gateways
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
    app.kubernetes.io/version: 0.8.0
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
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: berth-gateways
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
    app.kubernetes.io/version: 0.8.0
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: berth
      app.kubernetes.io/instance: berth
      app.kubernetes.io/component: gateways
---
# One at a time: a second node that goes could take the majority of a shard's copies with it.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: berth-nodes
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: nodes
    app.kubernetes.io/version: 0.8.0
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: berth
      app.kubernetes.io/instance: berth
      app.kubernetes.io/component: nodes
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: berth-nodes
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: nodes
    app.kubernetes.io/version: 0.8.0
data:
  # How many nodes a first start waits for. Outside of the pods' template, so that scaling restarts no pod.
  expect: "3"
  # The chart compares later upgrades, and installs on kept volumes, with these.
  nodes: "3"
  shards: "auto"
  replicas: "3"
---
# Where clients go.
apiVersion: v1
kind: Service
metadata:
  name: berth
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
    app.kubernetes.io/version: 0.8.0
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
  ports:
    - name: http
      port: 80
      targetPort: public
---
# The admin ports of gateways, apart from the public one, because that may be open to the world. It lists pods that are not ready too,
# because they can tell why the cluster does not serve.
apiVersion: v1
kind: Service
metadata:
  name: berth-admin
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
    app.kubernetes.io/version: 0.8.0
spec:
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
  ports:
    - {name: http-admin, port: 8090, targetPort: admin}
---
# Where nodes and gateways find the nodes. It lists pods that are not ready too, because they are ready only once there is a cluster.
apiVersion: v1
kind: Service
metadata:
  name: berth-nodes
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: nodes
    app.kubernetes.io/version: 0.8.0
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
apiVersion: apps/v1
kind: Deployment
metadata:
  name: berth-gateways
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: gateways
    app.kubernetes.io/version: 0.8.0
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
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: berth-nodes
  labels:
    app.kubernetes.io/name: berth
    app.kubernetes.io/instance: berth
    app.kubernetes.io/component: nodes
    app.kubernetes.io/version: 0.8.0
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
              valueFrom: {secretKeyRef: {name: berth-secrets, key: cluster-id}}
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
            secretName: berth-secrets
            # 0440
            defaultMode: 288
            items:
              - {key: peer-secret, path: peer-secret}
              - {key: admin-keys.toml, path: admin-keys.toml}
