{{- if .Values.restore.from }}
{{- $name := include "minimq.name" . }}
{{- $pod := include "minimq.jobValues" . | fromYaml }}
{{- $labels := merge (dict "app" $name) (.Values.storage.labels | default dict) }}
{{- $annotations := merge (dict "helm.sh/resource-policy" "keep") (.Values.storage.annotations | default dict) }}
# The StatefulSet finds this claim by its name.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "minimq.metadata" (dict "root" $ "name" (printf "data-%s-0" $name) "labels" $labels "annotations" $annotations) | nindent 2 }}
spec:
  {{- include "minimq.claim" .Values.storage | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "minimq.metadata" (dict "root" $ "name" (print $name "-restore") "component" "restore") | nindent 2 }}
spec:
  backoffLimit: 0
  template:
    metadata:
      {{- include "minimq.podMetadata" (dict "root" $ "pod" $pod "component" "restore") | nindent 6 }}
    spec:
      {{- include "minimq.pod" (dict "root" $ "pod" $pod) | nindent 6 }}
      restartPolicy: Never
      containers:
        - name: restore
          {{- include "minimq.jobContainer" (dict "root" $ "pod" $pod) | nindent 10 }}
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
            {{- include "minimq.jobMounts" $pod | nindent 12 }}
            - { name: node, mountPath: /node }
      volumes:
        {{- include "minimq.jobVolumes" (dict "root" $ "pod" $pod "location" .Values.restore.from) | nindent 8 }}
        - name: node
          persistentVolumeClaim: { claimName: data-{{ $name }}-0 }
{{- end }}
