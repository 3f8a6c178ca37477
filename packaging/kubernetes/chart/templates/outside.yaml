{{- with .Values.outside }}
{{- if .address }}
{{- $name := include "minimq.name" $ }}
{{- $port := splitList ":" .address | last }}
apiVersion: v1
kind: Service
metadata:
  {{- include "minimq.metadata" (dict "root" $ "name" (print $name "-outside") "annotations" .annotations) | nindent 2 }}
spec:
  type: {{ .type }}
  {{- if or .externalTrafficPolicy (eq .type "LoadBalancer") }}
  # With Local, nodes see their clients' addresses.
  externalTrafficPolicy: {{ .externalTrafficPolicy | default "Local" }}
  {{- end }}
  {{- with .loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  {{- with .loadBalancerClass }}
  loadBalancerClass: {{ quote . }}
  {{- end }}
  {{- include "minimq.clientsReach" $ | nindent 2 }}
  ports:
    - name: tcp
      port: {{ $port }}
      targetPort: 8081
      {{- if eq .type "NodePort" }}
      nodePort: {{ $port }}
      {{- end }}
{{- end }}
{{- end }}
