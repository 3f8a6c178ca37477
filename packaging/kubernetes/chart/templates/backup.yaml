{{- if and .Values.backup.enabled (not .Values.restore.from) }}
{{- $name := .Release.Name }}
{{- if not (hasPrefix "s3://" .Values.backup.to) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}-backup
  namespace: {{ quote .Release.Namespace }}
  annotations: { helm.sh/resource-policy: keep }
spec:
  {{- include "minimq.claim" .Values.backup.storage | nindent 2 }}
---
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-backup
  namespace: {{ quote .Release.Namespace }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      template:
        spec:
          {{- include "minimq.pod" . | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "minimq.jobContainer" . | nindent 14 }}
              command:
                - mqadmin
                - backup
                - {{ quote .Values.backup.to }}
                - --brokerAddr={{ include "minimq.set" . }}
                - --namesrvAddr={{ include "minimq.peers" . | replace "," ":9876;" }}:9876
                - --users
                - --passphrase-file=/etc/minimq/passphrase
                - --credentials=/etc/minimq/backup.yml
                - --tls-ca=/etc/minimq/cluster.ca.pem
              volumeMounts:
                - { name: backups, mountPath: /data }
                - { name: account, mountPath: /etc/minimq, readOnly: true }
          volumes:
            {{- include "minimq.jobVolumes" (dict "name" $name "location" .Values.backup.to) | nindent 12 }}
{{- end }}
