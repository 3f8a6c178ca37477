{{/* The pods' names in DNS, with commas between them. */}}
{{- define "minimq.peers" -}}
{{- range $index := until (int .Values.nodes) }}{{ if $index }},{{ end }}{{ $.Release.Name }}-{{ $index }}.{{ $.Release.Name }}{{ end }}
{{- end }}

{{- define "minimq.set" -}}
{{ .Values.keys.brokerName | default "broker-a" }}
{{- end }}

{{- define "minimq.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .class }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests: { storage: {{ .size }} }
{{- end }}

{{- define "minimq.pod" -}}
automountServiceAccountToken: false
# The variables of Services begin with MINIMQ_, as those of broker keys do.
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- with .Values.imagePullSecrets }}
imagePullSecrets:
  {{- range . }}
  - name: {{ quote . }}
  {{- end }}
{{- end }}
{{- with .Values.nodeSelector }}
nodeSelector: {{ toJson . }}
{{- end }}
{{- with .Values.tolerations }}
tolerations: {{ toJson . }}
{{- end }}
{{- end }}

{{- define "minimq.container" -}}
image: {{ .Values.image }}
imagePullPolicy: IfNotPresent
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* The container that backs up or restores. */}}
{{- define "minimq.jobContainer" -}}
{{ include "minimq.container" . }}
resources:
  requests: { cpu: 100m, memory: 256Mi }
{{- with .Values.backup.s3Secret }}
envFrom:
  - secretRef: { name: {{ quote . }} }
{{- end }}
{{- end }}

{{/* Its volumes. The arguments are the release's `name` and the backup's `location`. */}}
{{- define "minimq.jobVolumes" -}}
- name: account
  secret: { secretName: {{ .name }}-backup, defaultMode: 0440 }
- name: backups
  {{- if hasPrefix "s3://" .location }}
  emptyDir: {}
  {{- else }}
  persistentVolumeClaim: { claimName: {{ .name }}-backup }
  {{- end }}
{{- end }}
