# Three name servers, which elect the brokers' master. See docs/reference/installation.md.
apiVersion: v1
kind: Service
metadata:
  name: minimq-namesrv
spec:
  clusterIP: None
  # They need each other's names before they are ready.
  publishNotReadyAddresses: true
  selector: { app: minimq-namesrv }
  ports:
    - { name: remoting, port: 9876 }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: minimq-namesrv
spec:
  serviceName: minimq-namesrv
  replicas: 3
  # Their group forms only when all three run.
  podManagementPolicy: Parallel
  # With Parallel, a rolling update stops a pod even while another one is down. The script chart/roll replaces the pods instead.
  updateStrategy: { type: OnDelete, rollingUpdate: null }
  # A new name server has all routes after up to 30 s (docs/reference/name-server.md). In an update, the next one stops only then.
  minReadySeconds: 35
  selector:
    matchLabels: { app: minimq-namesrv }
  template:
    metadata:
      labels: { app: minimq-namesrv }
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
            matchLabels: { app: minimq-namesrv }
      containers:
        - name: namesrv
          image: minimq:0.2.0
          imagePullPolicy: IfNotPresent
          command: [mqnamesrv]
          envFrom:
            - secretRef: { name: minimq-account }
          env:
            - { name: MINIMQ_ACLENABLE, value: "true" }
            - { name: MINIMQ_ACLFILE, value: /etc/minimq/plain_acl.yml }
            - name: INDEX
              valueFrom:
                fieldRef: { fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']" }
            - { name: MINIMQ_ENABLECONTROLLERINNAMESRV, value: "true" }
            - { name: MINIMQ_CONTROLLERDLEGERSELFID, value: n$(INDEX) }
            - name: MINIMQ_CONTROLLERDLEGERPEERS
              value: n0-minimq-namesrv-0.minimq-namesrv:9876;n1-minimq-namesrv-1.minimq-namesrv:9876;n2-minimq-namesrv-2.minimq-namesrv:9876
            - { name: MINIMQ_METRICSPROMEXPORTERHOST, value: 0.0.0.0 }
          ports:
            - { name: remoting, containerPort: 9876 }
            - { name: metrics, containerPort: 5558 }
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
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: accounts, mountPath: /etc/minimq, readOnly: true }
      volumes:
        - name: accounts
          secret: { secretName: minimq-acl, defaultMode: 0440 }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 1Gi }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: minimq-namesrv
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: minimq-namesrv }
