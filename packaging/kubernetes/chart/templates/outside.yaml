{{- with .Values.outside }}
{{- if .address }}
{{- $port := splitList ":" .address | last }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $.Release.Name }}-outside
  namespace: {{ quote $.Release.Namespace }}
  annotations: {{ toJson .annotations }}
spec:
  type: {{ .type }}
  {{- if eq .type "LoadBalancer" }}
  # Nodes then see their clients' addresses.
  externalTrafficPolicy: Local
  {{- end }}
  selector: { app: {{ $.Release.Name }} }
  ports:
    - name: tcp
      port: {{ $port }}
      targetPort: 8081
      {{- if eq .type "NodePort" }}
      nodePort: {{ $port }}
      {{- end }}
{{- end }}
{{- end }}
