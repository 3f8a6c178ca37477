{{- /* Refuses values that cannot work, or that would stop the cluster. `helm template` looks nothing up. */}}
{{- $name := include "minimq.name" . }}
{{- $nodes := int .Values.nodes }}

{{- if eq (toString .Values.enabled) "false" }}
  {{- fail (printf "enabled=false needs a parent chart with `condition: %s.enabled`" .Chart.Name) }}
{{- end }}
{{- if and (.Values.serviceAccount).annotations (not .Values.serviceAccount.create) }}
  {{- fail "serviceAccount.annotations needs serviceAccount.create" }}
{{- end }}
{{- range list "loadBalancerSourceRanges" "loadBalancerClass" "externalTrafficPolicy" }}
  {{- if and (get $.Values.outside .) (not $.Values.outside.address) }}
    {{- fail (printf "outside.%s needs outside.address" .) }}
  {{- end }}
{{- end }}
{{- if and (.Values.podMonitor).enabled (not .Values.podMonitor.caSecret) (not .Values.backup.enabled) }}
  {{- fail "without the backup's secret, podMonitor.enabled needs podMonitor.caSecret" }}
{{- end }}

{{- $labels := dict "commonLabels" .Values.commonLabels "podMonitor.labels" (.Values.podMonitor).labels }}
{{- range $prefix, $values := dict "" .Values "backup." .Values.backup }}
  {{- $labels = merge $labels (dict (print $prefix "podLabels") .podLabels (print $prefix "storage.labels") .storage.labels) }}
  {{- range $key, $taken := dict "extraEnv" (list "NAMESPACE") "extraVolumes" (list "data" "key" "tls" "account" "backups" "node") }}
    {{- range get $values $key | default list }}
      {{- if has .name $taken }}
        {{- fail (printf "%s%s cannot have the name %s, which the chart uses" $prefix $key .name) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- range $key, $given := $labels }}
  {{- range $label, $_ := $given }}
    {{- if regexMatch "^(app|helm.sh/chart|app.kubernetes.io/(name|instance|component|managed-by))$" $label }}
      {{- fail (printf "%s cannot have the label %s, which the chart sets" $key $label) }}
    {{- end }}
  {{- end }}
{{- end }}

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

{{- with include "minimq.runningName" . }}
  {{- if ne . $name }}
    {{- fail (printf "the name %s would replace the nodes with empty ones: set fullnameOverride=%s" $name .) }}
  {{- end }}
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
