# An hourly backup of the nodes to a volume of its own. It needs the secret minimq-backup: see docs/start/install.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: minimq-backup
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
          restartPolicy: Never
          automountServiceAccountToken: false
          securityContext:
            runAsNonRoot: true
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: { type: RuntimeDefault }
          containers:
            - name: backup
              image: minimq:0.1.6
              imagePullPolicy: IfNotPresent
              command: [mqadmin, backup, broker-a, -b, broker-a, -n, "minimq-0.minimq:9876;minimq-1.minimq:9876;minimq-2.minimq:9876",
                        --users, --passphrase-file, /etc/minimq/passphrase, --credentials, /etc/minimq/backup.yml,
                        --tls-ca, /etc/minimq/cluster.ca.pem]
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              volumeMounts:
                - { name: backups, mountPath: /data }
                - { name: account, mountPath: /etc/minimq, readOnly: true }
          volumes:
            - name: backups
              persistentVolumeClaim: { claimName: minimq-backup }
            - name: account
              secret: { secretName: minimq-backup, defaultMode: 0440 }
