# Made from the chart by packaging/kubernetes/render. See docs/reference/kubernetes.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: minimq-backup
  annotations: {"helm.sh/resource-policy":"keep"}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: { storage: 50Gi }
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: minimq-backup
spec:
  schedule: "0 * * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      template:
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
          restartPolicy: Never
          containers:
            - name: backup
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
                  cpu: 100m
                  memory: 256Mi
              command:
                - mqadmin
                - backup
                - "broker-a"
                - --brokerAddr=broker-a
                - --namesrvAddr=minimq-0.minimq:9876;minimq-1.minimq:9876;minimq-2.minimq:9876
                - --users
                - --passphrase-file=/etc/minimq/passphrase
                - --credentials=/etc/minimq/backup.yml
                - --tls-ca=/etc/minimq/cluster.ca.pem
              volumeMounts:
                - { name: backups, mountPath: /data }
                - { name: account, mountPath: /etc/minimq, readOnly: true }
          volumes:
            - name: account
              secret: { secretName: minimq-backup, defaultMode: 0440 }
            - name: backups
              persistentVolumeClaim: { claimName: minimq-backup }
