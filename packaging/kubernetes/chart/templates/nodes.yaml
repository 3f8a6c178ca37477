{{- if not .Values.restore.from }}
{{- $name := .Release.Name }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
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
  name: {{ $name }}-grpc
  namespace: {{ quote .Release.Namespace }}
spec:
  selector: { app: {{ $name }} }
  ports:
    - { name: grpc, port: 8081, appProtocol: tcp }
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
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
      labels: { app: {{ $name }} }
    spec:
      {{- include "minimq.pod" . | nindent 6 }}
      terminationGracePeriodSeconds: 90
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: { app: {{ $name }} }
      containers:
        - name: node
          {{- include "minimq.container" . | nindent 10 }}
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
          ports:
            - { name: namesrv, containerPort: 9876 }
            - { name: remoting, containerPort: 10911 }
            - { name: grpc, containerPort: 8081 }
            - { name: metrics, containerPort: 5557 }
          # Services and balancers stop sending new connections meanwhile.
          lifecycle:
            preStop: { sleep: { seconds: 10 } }
          # A node listens only when DNS has its name, which can take a minute.
          startupProbe:
            httpGet: { path: /healthz, port: metrics, scheme: HTTPS }
            timeoutSeconds: 5
            periodSeconds: 2
            failureThreshold: 150
          livenessProbe:
            httpGet: { path: /healthz, port: metrics, scheme: HTTPS }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /readyz, port: metrics, scheme: HTTPS }
            timeoutSeconds: 5
            periodSeconds: 5
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: key, mountPath: /etc/minimq, readOnly: true }
            {{- if .Values.tlsSecret }}
            - { name: tls, mountPath: /etc/minimq-tls, readOnly: true }
            {{- end }}
      volumes:
        - name: key
          secret: { secretName: {{ $name }}-key, defaultMode: 0440 }
        {{- with .Values.tlsSecret }}
        - name: tls
          secret: { secretName: {{ quote . }}, defaultMode: 0440 }
        {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        {{- include "minimq.claim" .Values.storage | nindent 8 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  namespace: {{ quote .Release.Namespace }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app: {{ $name }} }
{{- end }}
