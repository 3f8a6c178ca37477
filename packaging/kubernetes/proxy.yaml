# Two proxies for the gRPC SDKs of RocketMQ 5.x. See docs/reference/installation.md.
apiVersion: v1
kind: Service
metadata:
  name: minimq-proxy
spec:
  selector: { app: minimq-proxy }
  ports:
    - { name: grpc, port: 8081 }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: minimq-proxy
spec:
  replicas: 2
  selector:
    matchLabels: { app: minimq-proxy }
  template:
    metadata:
      labels: { app: minimq-proxy }
    spec:
      automountServiceAccountToken: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app: minimq-proxy }
      containers:
        - name: proxy
          image: minimq:0.2.0
          imagePullPolicy: IfNotPresent
          command: [mqproxy]
          env:
            # The brokers and name servers check each client's account.
            - { name: MINIMQ_BINDADDRESS, value: 0.0.0.0 }
            - name: MINIMQ_NAMESRVADDR
              value: minimq-namesrv-0.minimq-namesrv:9876;minimq-namesrv-1.minimq-namesrv:9876;minimq-namesrv-2.minimq-namesrv:9876
            - { name: MINIMQ_METRICSPROMEXPORTERHOST, value: 0.0.0.0 }
          ports:
            - { name: grpc, containerPort: 8081 }
            - { name: metrics, containerPort: 5560 }
          # The Service sends new connections for a moment after the pod has begun to end.
          lifecycle:
            preStop:
              sleep: { seconds: 5 }
          livenessProbe:
            httpGet: { path: /healthz, port: metrics }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
            timeoutSeconds: 5
            periodSeconds: 5
          resources:
            requests: { cpu: 100m, memory: 128Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: minimq-proxy
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: minimq-proxy }
