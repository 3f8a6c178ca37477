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
        runAsNonRoot: true
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      terminationGracePeriodSeconds: 90
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app: minimq }
      containers:
        - name: node
          image: minimq:0.1.7
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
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
          # Services and balancers stop sending new connections meanwhile.
          lifecycle:
            preStop: { sleep: { seconds: 10 } }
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
            requests:
              cpu: 500m
              memory: 1Gi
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
