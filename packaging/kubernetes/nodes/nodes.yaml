# Made from the chart by packaging/kubernetes/render. See docs/reference/kubernetes.md.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: minimq
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: minimq }
---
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
# For all clients inside Kubernetes.
apiVersion: v1
kind: Service
metadata:
  name: minimq-grpc
spec:
  selector: { app: minimq }
  ports:
    - { name: grpc, port: 8081, appProtocol: tcp }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: minimq
spec:
  serviceName: minimq
  replicas: 3
  podManagementPolicy: Parallel
  # With Parallel, a rolling update stops a pod even while another one is down. The script `roll` replaces the pods instead.
  updateStrategy: { type: OnDelete, rollingUpdate: null }
  # In this time RocketMQ's classic clients fetch a route with the restarted node, before `roll` stops the next one.
  minReadySeconds: 30
  selector:
    matchLabels: { app: minimq }
  template:
    metadata:
      labels: { app: minimq }
    spec:
      automountServiceAccountToken: false
      # The variables of Services begin with MINIMQ_, as those of broker keys do.
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                app: minimq
            topologyKey: kubernetes.io/hostname
      terminationGracePeriodSeconds: 90
      containers:
        - name: node
          image: minimq:0.2.0
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          resources:
            requests:
              cpu: 500m
              memory: 1Gi
          command:
            - minimq
            - node
            - --peers=minimq-0.minimq,minimq-1.minimq,minimq-2.minimq
            - --key=/etc/minimq/cluster.key
            - --advertise=minimq-grpc.$(NAMESPACE).svc:8081
            - --cert-name=minimq-grpc
            - --cert-name=minimq-grpc.$(NAMESPACE)
            - --cert-name=minimq-grpc.$(NAMESPACE).svc
            - --cert-name=minimq-grpc.$(NAMESPACE).svc.cluster.local
            - "--set=metricsPromExporterHost=::"
          env:
            - { name: NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
          ports:
            - { name: namesrv, containerPort: 9876 }
            - { name: remoting, containerPort: 10911 }
            - { name: grpc, containerPort: 8081 }
            - { name: metrics, containerPort: 5557 }
            - { name: metrics-namesrv, containerPort: 5558 }
            - { name: metrics-filter, containerPort: 5559 }
          # Services and balancers stop sending new connections meanwhile.
          lifecycle:
            preStop: { sleep: { seconds: 10 } }
          # A node listens only when DNS has its name, which can take a minute.
          startupProbe:
            httpGet: { path: /healthz, port: metrics, scheme: HTTPS }
            failureThreshold: 150
            periodSeconds: 2
            timeoutSeconds: 5
          livenessProbe:
            httpGet: { path: /healthz, port: metrics, scheme: HTTPS }
            failureThreshold: 6
            timeoutSeconds: 5
          # A frozen node fails this within 5 s, which leaves the Services 3 s to drop it.
          readinessProbe:
            httpGet: { path: /readyz, port: metrics, scheme: HTTPS }
            failureThreshold: 2
            periodSeconds: 1
            timeoutSeconds: 2
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: key, mountPath: /etc/minimq, readOnly: true }
      volumes:
        - name: key
          secret: { secretName: minimq-key, defaultMode: 0440 }
  volumeClaimTemplates:
    # Kubernetes refuses any change here, so the common labels stay out.
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 20Gi }
