{{- if not .Values.restore.from }}
{{- $name := include "minimq.name" . }}
{{- $selector := dict "matchLabels" (dict "app" $name) }}
{{- $apart := dict "requiredDuringSchedulingIgnoredDuringExecution" (list (dict "topologyKey" "kubernetes.io/hostname" "labelSelector" $selector)) }}
{{- $affinity := include "minimq.overlay" (list (dict "podAntiAffinity" $apart) .Values.affinity) | fromYaml }}
{{- $pod := set (deepCopy .Values) "affinity" $affinity }}
apiVersion: v1
kind: Service
metadata:
  {{- include "minimq.metadata" (dict "root" $ "name" $name) | nindent 2 }}
spec:
  clusterIP: None
  # No node is ready before it has reached the others by their names.
  publishNotReadyAddresses: true
  selector: { app: {{ $name }} }
  ports:
    - { name: namesrv, port: 9876 }
    - { name: remoting, port: 10911 }
---
# For all clients inside Kubernetes.
apiVersion: v1
kind: Service
metadata:
  {{- include "minimq.metadata" (dict "root" $ "name" (print $name "-grpc") "annotations" (.Values.service).annotations) | nindent 2 }}
spec:
  {{- include "minimq.clientsReach" . | nindent 2 }}
  ports:
    - { name: grpc, port: 8081, appProtocol: tcp }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "minimq.metadata" (dict "root" $ "name" $name) | nindent 2 }}
spec:
  serviceName: {{ $name }}
  replicas: {{ .Values.nodes }}
  podManagementPolicy: Parallel
  # With Parallel, a rolling update stops a pod even while another one is down. The script `roll` replaces the pods instead.
  updateStrategy: { type: OnDelete, rollingUpdate: null }
  # In this time RocketMQ's classic clients fetch a route with the restarted node, before `roll` stops the next one.
  minReadySeconds: 30
  selector:
    matchLabels: { app: {{ $name }} }
  template:
    metadata:
      {{- include "minimq.podMetadata" (dict "root" $ "pod" $pod "component" "node" "app" $name) | nindent 6 }}
    spec:
      {{- include "minimq.pod" (dict "root" $ "pod" $pod) | nindent 6 }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds | default 90 | int }}
      {{- with .Values.topologySpreadConstraints }}
      topologySpreadConstraints:
        {{- range . }}
        - {{- include "minimq.overlay" (list (dict "labelSelector" $selector) .) | nindent 10 }}
        {{- end }}
      {{- end }}
      {{- with .Values.initContainers }}
      initContainers: {{ toJson . }}
      {{- end }}
      containers:
        - name: node
          {{- include "minimq.container" (dict "root" $ "pod" $pod) | nindent 10 }}
          command:
            - minimq
            - node
            - --peers={{ include "minimq.peers" . }}
            - --key=/etc/minimq/cluster.key
            - --advertise={{ .Values.outside.address | default (printf "%s-grpc.$(NAMESPACE).svc:8081" $name) }}
            - --cert-name={{ $name }}-grpc
            - --cert-name={{ $name }}-grpc.$(NAMESPACE)
            - --cert-name={{ $name }}-grpc.$(NAMESPACE).svc
            - --cert-name={{ $name }}-grpc.$(NAMESPACE).svc.{{ .Values.clusterDomain }}
            {{- range .Values.certNames }}
            - {{ printf "--cert-name=%s" . | quote }}
            {{- end }}
            {{- if .Values.tlsSecret }}
            - --proxy-cert=/etc/minimq-tls/tls.crt
            - --proxy-key=/etc/minimq-tls/tls.key
            {{- end }}
            {{- with .Values.trustedProxies }}
            - {{ printf "--set=trustedProxies=127.0.0.1,::1,%s" (join "," .) | quote }}
            {{- end }}
            {{- range $key, $value := .Values.keys }}
            {{- /* Without toJson, a large number would get an exponent. */}}
            - {{ printf "--set=%s=%s" $key (kindIs "string" $value | ternary $value (toJson $value)) | quote }}
            {{- end }}
            {{- range .Values.options }}
            - {{ quote . }}
            {{- end }}
          env:
            - { name: NAMESPACE, valueFrom: { fieldRef: { fieldPath: metadata.namespace } } }
            {{- include "minimq.items" .Values.extraEnv | nindent 12 }}
          ports:
            - { name: namesrv, containerPort: 9876 }
            - { name: remoting, containerPort: 10911 }
            - { name: grpc, containerPort: 8081 }
            {{- range include "minimq.metrics" . | fromYamlArray }}
            - { name: {{ .name }}, containerPort: {{ .port }} }
            {{- end }}
          # Services and balancers stop sending new connections meanwhile.
          lifecycle:
            preStop: { sleep: { seconds: 10 } }
          # A node listens only when DNS has its name, which can take a minute.
          startupProbe:
            httpGet: { path: /healthz, port: metrics, scheme: HTTPS }
            {{- include "minimq.overlay" (list (dict "timeoutSeconds" 5 "periodSeconds" 2 "failureThreshold" 150) .Values.startupProbe) | nindent 12 }}
          livenessProbe:
            httpGet: { path: /healthz, port: metrics, scheme: HTTPS }
            {{- include "minimq.overlay" (list (dict "timeoutSeconds" 5 "failureThreshold" 6) .Values.livenessProbe) | nindent 12 }}
          # A frozen node fails this within 5 s, which leaves the Services 3 s to drop it.
          readinessProbe:
            httpGet: { path: /readyz, port: metrics, scheme: HTTPS }
            {{- include "minimq.overlay" (list (dict "timeoutSeconds" 2 "periodSeconds" 1 "failureThreshold" 2) .Values.readinessProbe) | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: key, mountPath: /etc/minimq, readOnly: true }
            {{- if .Values.tlsSecret }}
            - { name: tls, mountPath: /etc/minimq-tls, readOnly: true }
            {{- end }}
            {{- include "minimq.items" .Values.extraVolumeMounts | nindent 12 }}
        {{- include "minimq.items" .Values.extraContainers | nindent 8 }}
      volumes:
        - name: key
          secret: { secretName: {{ .Values.keySecret | default (print $name "-key") }}, defaultMode: 0440 }
        {{- with .Values.tlsSecret }}
        - name: tls
          secret: { secretName: {{ quote . }}, defaultMode: 0440 }
        {{- end }}
        {{- include "minimq.items" .Values.extraVolumes | nindent 8 }}
  volumeClaimTemplates:
    # Kubernetes refuses any change here, so the common labels stay out.
    - metadata:
        name: data
        {{- include "minimq.tags" (dict "labels" (list .Values.storage.labels) "annotations" (list .Values.storage.annotations)) | nindent 8 }}
      spec:
        {{- include "minimq.claim" .Values.storage | nindent 8 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "minimq.metadata" (dict "root" $ "name" $name) | nindent 2 }}
spec:
  maxUnavailable: 1
  {{- if eq (int .Values.nodes) 1 }}
  # Otherwise neither `roll` nor a drain could evict a lone node that is not ready.
  unhealthyPodEvictionPolicy: AlwaysAllow
  {{- end }}
  selector:
    matchLabels: { app: {{ $name }} }
{{- end }}
