# Three replicas of broker-a, each with a filter server. See docs/reference/installation.md.
apiVersion: v1
kind: Service
metadata:
  name: minimq-broker
spec:
  clusterIP: None
  # A broker with a full disk is not ready, but consumers can still empty it.
  publishNotReadyAddresses: true
  selector: { app: minimq-broker }
  ports:
    - { name: remoting, port: 10911 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: minimq-broker
spec:
  serviceName: minimq-broker
  replicas: 3
  # After a stop of all, the one with the newest messages may be the last.
  podManagementPolicy: Parallel
  # With Parallel, a rolling update stops a pod even while another one is down. The script chart/roll replaces the pods instead.
  updateStrategy: { type: OnDelete, rollingUpdate: null }
  # A replica is ready when it has caught up. In an update, this is its time to join the in-sync set before the next one stops.
  minReadySeconds: 30
  selector:
    matchLabels: { app: minimq-broker }
  template:
    metadata:
      labels: { app: minimq-broker }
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
            matchLabels: { app: minimq-broker }
      containers:
        - name: broker
          image: minimq:0.2.0
          imagePullPolicy: IfNotPresent
          command: [mqbroker]
          envFrom:
            - secretRef: { name: minimq-account }
          env:
            - { name: MINIMQ_ACLENABLE, value: "true" }
            - { name: MINIMQ_ACLFILE, value: /etc/minimq/plain_acl.yml }
            - name: MINIMQ_BROKERID
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" }
            - name: MINIMQ_BROKERIP1
              valueFrom:
                fieldRef: { fieldPath: status.podIP }
            - { name: MINIMQ_BROKERNAME, value: broker-a }
            - { name: MINIMQ_ENABLECONTROLLERMODE, value: "true" }
            - name: MINIMQ_NAMESRVADDR
              value: minimq-namesrv-0.minimq-namesrv:9876;minimq-namesrv-1.minimq-namesrv:9876;minimq-namesrv-2.minimq-namesrv:9876
            - { name: MINIMQ_METRICSPROMEXPORTERHOST, value: 0.0.0.0 }
          ports:
            - { name: remoting, containerPort: 10911 }
            - { name: vip, containerPort: 10909 }
            - { name: replication, containerPort: 10912 }
            - { name: metrics, containerPort: 5557 }
          livenessProbe:
            httpGet: { path: /healthz, port: metrics }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: metrics }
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
            - { name: accounts, mountPath: /etc/minimq, readOnly: true }
        # It has no readiness probe, since the broker serves without it.
        - name: filtersrv
          image: minimq:0.2.0
          imagePullPolicy: IfNotPresent
          command: [mqfiltersrv, --broker, "127.0.0.1:10911"]
          envFrom:
            - secretRef: { name: minimq-account }
          env:
            - { name: MINIMQ_ACLENABLE, value: "true" }
            - { name: MINIMQ_ACLFILE, value: /etc/minimq/plain_acl.yml }
            - name: MINIMQ_FILTERSERVERIP
              valueFrom:
                fieldRef: { fieldPath: status.podIP }
            - { name: MINIMQ_LISTENPORT, value: "10920" }
            - { name: MINIMQ_METRICSPROMEXPORTERHOST, value: 0.0.0.0 }
          ports:
            - { name: filters, containerPort: 10920 }
            - { name: filter-metrics, containerPort: 5559 }
          livenessProbe:
            httpGet: { path: /healthz, port: filter-metrics }
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            requests: { cpu: 100m, memory: 128Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: accounts, mountPath: /etc/minimq, readOnly: true }
      volumes:
        - name: accounts
          secret: { secretName: minimq-acl, defaultMode: 0440 }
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
  name: minimq-broker
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: minimq-broker }
