{{- /* Refuses values that cannot work, or that would stop the cluster. `helm template` looks nothing up. */}}
{{- $name := .Release.Name }}
{{- $nodes := int .Values.nodes }}

{{- if not (regexMatch "^(([A-Za-z0-9.-]+|\\[[0-9A-Fa-f:]+\\]):[0-9]+)?$" .Values.outside.address) }}
  {{- fail "outside.address must be HOST:PORT, such as mq.example.com:8081" }}
{{- end }}
{{- range list .Values.backup.to .Values.restore.from }}
  {{- if not (regexMatch "^(s3://.+|\\w[\\w./-]*)?$" .) }}
    {{- fail (printf "%s cannot hold a backup: give s3://BUCKET/PATH, or the name of a folder on the backup's volume" .) }}
  {{- end }}
{{- end }}
{{- if and .Values.restore.until (not .Values.restore.from) }}
  {{- fail "restore.until needs restore.from" }}
{{- end }}

{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
  {{- $running := int .spec.replicas }}
  {{- if $.Values.restore.from }}
    {{- fail "restore.from would stop all nodes: run helm uninstall first, and delete the nodes' volume claims" }}
  {{- else if le (mul 2 $nodes) $running }}
    {{- fail (printf "nodes=%d would stop a majority of the %d nodes: keep more than half of them" $nodes $running) }}
  {{- else if and (lt $nodes $running) (not $.Values.shrink) }}
    {{- fail (printf "nodes=%d would stop some of the %d nodes: set nodes=%d, or add --set shrink=true" $nodes $running $running) }}
  {{- end }}
{{- end }}

{{- if .Values.restore.from }}
  {{- range untilStep 1 $nodes 1 }}
    {{- $claim := printf "data-%s-%d" $name . }}
    {{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim }}
      {{- fail (printf "the old messages on %s would undo the restore: delete the nodes' volume claims first" $claim) }}
    {{- end }}
  {{- end }}
{{- end }}
