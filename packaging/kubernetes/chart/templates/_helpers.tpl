{{/*
Defaults that must hold are here, and not in values.yaml, which `helm upgrade --reuse-values` does not read.
Helpers with several arguments take a dict: `root` is the chart's context, and `pod` has the values for one kind of pod.
*/}}

{{/* A dependency shares its release with other charts, whose objects may have the release's name. */}}
{{- define "minimq.name" -}}
{{- if .Values.fullnameOverride }}{{ .Values.fullnameOverride }}
{{- else if .Chart.IsRoot }}{{ .Release.Name }}
{{- else }}{{ include "minimq.runningName" . | default (printf "%s-%s" .Release.Name .Chart.Name | lower) }}
{{- end }}
{{- end }}

{{/* The name of this chart's StatefulSet, if the release has one. Its volumes belong to that name. */}}
{{- define "minimq.runningName" -}}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
  {{- $inRelease := eq (dig "annotations" "meta.helm.sh/release-name" "" .metadata) $.Release.Name }}
  {{- $runsNodes := (first .spec.template.spec.containers).command | join " " | hasPrefix "minimq node " }}
  {{- $chart := dig "labels" "helm.sh/chart" "" .metadata }}
  {{- if and $inRelease $runsNodes (regexMatch (printf "^(%s-[0-9]+\\..*)?$" $.Chart.Name) $chart) }}{{ .metadata.name }}{{ end }}
{{- end }}
{{- end }}

{{/* The pods' names in DNS, with commas between them. */}}
{{- define "minimq.peers" -}}
{{- $name := include "minimq.name" . }}
{{- range $index := until (int .Values.nodes) }}{{ if $index }},{{ end }}{{ $name }}-{{ $index }}.{{ $name }}{{ end }}
{{- end }}

{{- define "minimq.set" -}}
{{ .Values.keys.brokerName | default "broker-a" }}
{{- end }}

{{- define "minimq.image" -}}
{{- if kindIs "string" .Values.image }}{{ .Values.image }}
{{- else }}
  {{- $image := .Values.image | default dict }}
  {{- $repository := $image.repository | default .Chart.Annotations.repository }}
  {{- with $image.registry }}{{ $repository = print . "/" (regexReplaceAll "^[^/]*[.:][^/]*/" $repository "") }}{{ end }}
  {{- $repository }}:{{ $image.tag | default .Chart.AppVersion }}{{ with $image.digest }}@{{ . }}{{ end }}
{{- end }}
{{- end }}

{{- define "minimq.serviceAccount" -}}
{{- with .Values.serviceAccount }}{{ if .name }}{{ .name }}{{ else if .create }}{{ include "minimq.name" $ }}{{ end }}{{ end }}
{{- end }}

{{- define "minimq.backupSecret" -}}
{{ .Values.backup.secret | default (print (include "minimq.name" .) "-backup") }}
{{- end }}

{{/* Each port with metrics, and the job that conf/prometheus/alerts.yml expects for it. */}}
{{- define "minimq.metrics" -}}
- { name: metrics, port: 5557, job: minimq-broker }
- { name: metrics-namesrv, port: 5558, job: minimq-namesrv }
{{- if not (regexMatch "--filter-servers[= ]0" (join " " .Values.options)) }}
- { name: metrics-filter, port: 5559, job: minimq-filtersrv }
{{- end }}
{{- end }}

{{/* Takes a list of two maps. Each key of the second replaces that of the first, and null removes it. */}}
{{- define "minimq.overlay" -}}
{{- $result := deepCopy (first .) }}
{{- range $key, $value := last . }}
  {{- if kindIs "invalid" $value }}{{ $_ := unset $result $key }}{{ else }}{{ $_ := set $result $key $value }}{{ end }}
{{- end }}
{{- toYaml $result }}
{{- end }}

{{/* Continues a list. */}}
{{- define "minimq.items" -}}
{{- with . }}{{ toYaml . }}{{ end }}
{{- end }}

{{/* `labels` and `annotations`, each from a list of maps in which the later ones win. Kubernetes takes only strings. */}}
{{- define "minimq.tags" -}}
{{- range $field, $maps := . }}
  {{- $result := dict }}
  {{- range $maps }}{{ range $key, $value := . }}
    {{- $_ := set $result $key (kindIs "string" $value | ternary $value (toJson $value)) }}
  {{- end }}{{ end }}
  {{- with $result }}
{{ $field }}: {{ toJson . }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The version is the image's, so that a pod shows what it runs. */}}
{{- define "minimq.labels" -}}
app.kubernetes.io/name: {{ .root.Values.nameOverride | default .root.Chart.Name | quote }}
app.kubernetes.io/instance: {{ quote .root.Release.Name }}
app.kubernetes.io/component: {{ .component | default "node" }}
app.kubernetes.io/managed-by: {{ .root.Release.Service }}
{{- with include "minimq.image" .root | splitList "@" | first | regexFind ":[[:alnum:]]([\\w.-]{0,61}[[:alnum:]])?$" }}
app.kubernetes.io/version: {{ trimPrefix ":" . | quote }}
{{- end }}
{{- end }}

{{/* It may be given a `name`, a `component`, `labels` and `annotations`. */}}
{{- define "minimq.metadata" -}}
{{- with .name -}}
name: {{ . }}
namespace: {{ quote $.root.Release.Namespace }}
{{- end }}
{{- $chart := dict "helm.sh/chart" (printf "%s-%s" .root.Chart.Name .root.Chart.Version | replace "+" "_") }}
{{- $labels := list (include "minimq.labels" . | fromYaml) $chart .root.Values.commonLabels .labels }}
{{- include "minimq.tags" (dict "labels" $labels "annotations" (list .root.Values.commonAnnotations .annotations)) }}
{{- end }}

{{/* Only nodes have the label `app`, which Services and the budget select. */}}
{{- define "minimq.podMetadata" -}}
{{- $labels := list (include "minimq.labels" . | fromYaml) (pick . "app") .root.Values.commonLabels .pod.podLabels }}
{{- include "minimq.tags" (dict "labels" $labels "annotations" (list .root.Values.commonAnnotations .pod.podAnnotations)) }}
{{- end }}

{{/* A node with a full disk is not ready, but serves the consumers. A lone node has no other to leave them to. */}}
{{- define "minimq.clientsReach" -}}
{{- $given := (.Values.service).publishNotReadyAddresses -}}
selector: { app: {{ include "minimq.name" . }} }
{{- if kindIs "bool" $given | ternary $given (eq (int .Values.nodes) 1) }}
publishNotReadyAddresses: true
{{- end }}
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
{{- $context := dict "runAsNonRoot" true "fsGroup" 10001 "fsGroupChangePolicy" "OnRootMismatch" "seccompProfile" (dict "type" "RuntimeDefault") }}
securityContext:
  {{- include "minimq.overlay" (list $context .pod.podSecurityContext) | nindent 2 }}
{{- with include "minimq.serviceAccount" .root }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- with .root.Values.imagePullSecrets }}
imagePullSecrets:
  {{- range . }}
  - {{ kindIs "string" . | ternary (dict "name" .) . | toJson }}
  {{- end }}
{{- end }}
{{- range $key, $value := pick .pod "affinity" "nodeSelector" "priorityClassName" "tolerations" }}
{{- if $value }}
{{ dict $key $value | toYaml }}
{{- end }}
{{- end }}
{{- end }}

{{- define "minimq.container" -}}
image: {{ include "minimq.image" .root }}
imagePullPolicy: {{ and (kindIs "map" .root.Values.image) .root.Values.image.pullPolicy | default "IfNotPresent" }}
{{- $context := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
securityContext:
  {{- include "minimq.overlay" (list $context .pod.securityContext) | nindent 2 }}
resources:
  {{- toYaml .pod.resources | nindent 2 }}
{{- if or .pod.s3Secret .pod.extraEnvFrom }}
envFrom:
  {{- with .pod.s3Secret }}
  - secretRef: { name: {{ quote . }} }
  {{- end }}
  {{- include "minimq.items" .pod.extraEnvFrom | nindent 2 }}
{{- end }}
{{- end }}

{{/*
The `pod` that backs up or restores. It has the nodes' limits, because a quota that demands them there demands them here.
A rule that keeps the nodes apart would leave it no host.
*/}}
{{- define "minimq.jobValues" -}}
{{- $resources := dict "requests" (dict "cpu" "100m" "memory" "256Mi") }}
{{- with (.Values.resources).limits }}
  {{- $_ := set $resources "limits" (pick . "cpu" "memory" "ephemeral-storage") }}
  {{- range $key, $limit := . }}
    {{- /* A request must not exceed a small limit, and defaults to it. */}}
    {{- if regexMatch "^([0-9]{1,2}m|[12]?[0-9]{1,2}Mi?|0\\.[0-2].*)$" (toString $limit) }}{{ $_ := unset $resources.requests $key }}{{ end }}
  {{- end }}
{{- end }}
{{- $pod := deepCopy .Values }}
{{- $_ := set $pod "resources" $resources }}
{{- $_ := set $pod "affinity" (pick (.Values.affinity | default dict) "nodeAffinity") }}
{{- range $key, $value := .Values.backup }}
  {{- if or $value (not (has $key (list "resources" "s3Secret"))) }}{{ $_ := set $pod $key $value }}{{ end }}
{{- end }}
{{- toYaml $pod }}
{{- end }}

{{- define "minimq.jobContainer" -}}
{{ include "minimq.container" . }}
{{- with .pod.extraEnv }}
env: {{ toJson . }}
{{- end }}
{{- end }}

{{/* Takes the `pod`. */}}
{{- define "minimq.jobMounts" -}}
- { name: backups, mountPath: /data }
- { name: account, mountPath: /etc/minimq, readOnly: true }
{{ include "minimq.items" .extraVolumeMounts }}
{{- end }}

{{/* It also takes the backup's `location`. */}}
{{- define "minimq.jobVolumes" -}}
- name: account
  secret: { secretName: {{ include "minimq.backupSecret" .root }}, defaultMode: 0440 }
- name: backups
  {{- if hasPrefix "s3://" .location }}
  emptyDir: {}
  {{- else }}
  persistentVolumeClaim: { claimName: {{ include "minimq.name" .root }}-backup }
  {{- end }}
{{ include "minimq.items" .pod.extraVolumes }}
{{- end }}
