{{- if .Values.restore.from }}
{{- $name := .Release.Name }}
# The StatefulSet finds this claim by its name.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-0
  namespace: {{ quote .Release.Namespace }}
  labels: { app: {{ $name }} }
  annotations: { helm.sh/resource-policy: keep }
spec:
  {{- include "minimq.claim" .Values.storage | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore
  namespace: {{ quote .Release.Namespace }}
spec:
  backoffLimit: 0
  template:
    spec:
      {{- include "minimq.pod" . | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: restore
          {{- include "minimq.jobContainer" . | nindent 10 }}
          command:
            - mqadmin
            - restore
            - {{ quote .Values.restore.from }}
            - /node/minimq-data/{{ include "minimq.set" . }}
            - --users
            - --passphrase-file=/etc/minimq/passphrase
            {{- with .Values.restore.until }}
            - {{ printf "--until=%s" . | quote }}
            {{- end }}
          volumeMounts:
            - { name: backups, mountPath: /data }
            - { name: account, mountPath: /etc/minimq, readOnly: true }
            - { name: node, mountPath: /node }
      volumes:
        {{- include "minimq.jobVolumes" (dict "name" $name "location" .Values.restore.from) | nindent 8 }}
        - name: node
          persistentVolumeClaim: { claimName: data-{{ $name }}-0 }
{{- end }}
