{{- if and .Values.backup.enabled (not .Values.restore.from) }}
{{- $name := include "minimq.name" . }}
{{- $pod := include "minimq.jobValues" . | fromYaml }}
{{- /*
Most storage classes bind a claim when a pod uses it, and `--wait` would wait for that until the first backup. Helm does not wait
for a hook. So a hook makes the claim, and the release adopts it when it is bound. Tools that only render see no claims at all,
and get no hook: they would run it at each sync.
*/}}
{{- $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (print $name "-backup") }}
{{- $awaitsBackup := and (dig "metadata" "annotations" "helm.sh/hook" "" $claim) (eq (dig "status" "phase" "" $claim) "Pending") }}
{{- $storage := pick .Values.backup.storage "size" "class" | toJson }}
{{- if hasPrefix "s3://" .Values.backup.to }}
{{- else if $awaitsBackup }}
  {{- if ne $storage (get $claim.metadata.annotations "minimq/storage") }}
    {{- fail (printf "backup.storage cannot change before the first backup: delete the unused claim %s-backup first" $name) }}
  {{- end }}
{{- else }}
{{- $annotations := merge (dict "helm.sh/resource-policy" "keep") (.Values.backup.storage.annotations | default dict) }}
{{- if and (not $claim) (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "") }}
  {{- /* The default policy would delete a claim that exists. */}}
  {{- $_ := merge $annotations (dict "helm.sh/hook" "pre-install,pre-upgrade" "helm.sh/hook-delete-policy" "hook-failed" "minimq/storage" $storage) }}
  {{- $_ := merge $annotations (dict "meta.helm.sh/release-name" .Release.Name "meta.helm.sh/release-namespace" .Release.Namespace) }}
{{- end }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  {{- include "minimq.metadata" (dict "root" $ "name" (print $name "-backup") "component" "backup" "labels" .Values.backup.storage.labels "annotations" $annotations) | nindent 2 }}
spec:
  {{- include "minimq.claim" .Values.backup.storage | nindent 2 }}
---
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "minimq.metadata" (dict "root" $ "name" (print $name "-backup") "component" "backup") | nindent 2 }}
spec:
  schedule: {{ quote .Values.backup.schedule }}
  {{- with .Values.backup.timeZone }}
  timeZone: {{ quote . }}
  {{- end }}
  concurrencyPolicy: Forbid
  jobTemplate:
    metadata:
      {{- include "minimq.metadata" (dict "root" $ "component" "backup") | nindent 6 }}
    spec:
      backoffLimit: 3
      template:
        metadata:
          {{- include "minimq.podMetadata" (dict "root" $ "pod" $pod "component" "backup") | nindent 10 }}
        spec:
          {{- include "minimq.pod" (dict "root" $ "pod" $pod) | nindent 10 }}
          restartPolicy: Never
          containers:
            - name: backup
              {{- include "minimq.jobContainer" (dict "root" $ "pod" $pod) | nindent 14 }}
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
                {{- include "minimq.jobMounts" $pod | nindent 16 }}
          volumes:
            {{- include "minimq.jobVolumes" (dict "root" $ "pod" $pod "location" .Values.backup.to) | nindent 12 }}
{{- end }}
