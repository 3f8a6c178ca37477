# Three nodes on different hosts. They need the secret minimq-key: see docs/start/install.md.
apiVersion: v1
kind: Service
metadata:
  name: minimq
spec:
  clusterIP: None
  # No node is ready before it has reached the others by their names.
  publishNotReadyAddresses: true
  selector: { app: minimq }
  ports:
    - { name: namesrv, port: 9876 }
    - { name: remoting, port: 10911 }
---
# For the gRPC SDKs.
apiVersion: v1
kind: Service
metadata:
  name: minimq-grpc
spec:
  selector: { app: minimq }
  ports:
    - { name: grpc, port: 8081 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: minimq
spec:
  serviceName: minimq
  replicas: 3
  podManagementPolicy: Parallel
  # In this time RocketMQ's classic clients fetch a route with the restarted node, before an update stops the next one.
  minReadySeconds: 30
  selector:
    matchLabels: { app: minimq }
  template:
    metadata:
      labels: { app: minimq }
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 90
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app: minimq }
      containers:
        - name: node
          image: minimq:0.1.6
          imagePullPolicy: IfNotPresent
          command:
            - minimq
            - node
            - --peers=minimq-0.minimq,minimq-1.minimq,minimq-2.minimq
            - --key=/etc/minimq/cluster.key
            - --cert-name=minimq-grpc
            - --set=metricsPromExporterHost=0.0.0.0
          ports:
            - { name: namesrv, containerPort: 9876 }
            - { name: remoting, containerPort: 10911 }
            - { name: grpc, containerPort: 8081 }
            - { name: metrics, containerPort: 5557 }
          # A node listens only when DNS has its name, which can take a minute.
          startupProbe:
            httpGet: { path: /healthz, port: metrics, scheme: HTTPS }
            timeoutSeconds: 5
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: { path: /healthz, port: metrics, scheme: HTTPS }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: metrics, scheme: HTTPS }
            timeoutSeconds: 5
            periodSeconds: 5
          resources:
            requests: { cpu: 500m, memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: key, mountPath: /etc/minimq, readOnly: true }
      volumes:
        - name: key
          secret: { secretName: minimq-key, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: minimq
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: minimq }
