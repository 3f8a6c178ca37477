{{- $name := include "minimq.name" . }}
{{- if (.Values.serviceAccount).create }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "minimq.metadata" (dict "root" $ "name" (include "minimq.serviceAccount" .) "annotations" .Values.serviceAccount.annotations) | nindent 2 }}
{{- end }}
{{- if (.Values.podMonitor).enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "minimq.metadata" (dict "root" $ "name" $name "labels" .Values.podMonitor.labels) | nindent 2 }}
spec:
  selector:
    matchLabels: { app: {{ $name }} }
  podMetricsEndpoints:
    {{- range include "minimq.metrics" . | fromYamlArray }}
    - port: {{ .name }}
      interval: {{ $.Values.podMonitor.interval | default "15s" }}
      scheme: https
      tlsConfig:
        serverName: minimq
        ca:
          secret: { name: {{ $.Values.podMonitor.caSecret | default (include "minimq.backupSecret" $) }}, key: cluster.ca.pem }
      relabelings:
        # A pod has its address while it pulls the image.
        - { action: keep, sourceLabels: [__meta_kubernetes_pod_phase], regex: Running }
        - { action: replace, targetLabel: job, replacement: {{ .job }} }
    {{- end }}
{{- end }}
{{- range .Values.extraObjects }}
---
{{ tpl (kindIs "string" . | ternary . (toYaml .)) $ }}
{{- end }}
