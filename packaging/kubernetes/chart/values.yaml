# See docs/reference/kubernetes.md.

# NAME, after which the objects are named. Empty: RELEASE, or RELEASE-minimq for a dependency.
fullnameOverride: ""
# The label app.kubernetes.io/name.
nameOverride: ""
commonLabels: {}
commonAnnotations: {}
# The secret with cluster.key. Empty: NAME-key.
keySecret: ""

# REPOSITORY:TAG, or a map with any of registry, repository, tag, digest and pullPolicy. Empty: this chart's version.
image: null
# Names of secrets for a private registry.
imagePullSecrets: []

# Each node needs a host of its own.
nodes: 3
# Allows an upgrade to lower that number.
shrink: false

storage:
  size: 20Gi
  # Empty: the default class.
  class: ""
  labels: {}
  annotations: {}

# For the pods of the nodes, and of backup and restore. The same key under `backup` replaces it for those.
resources:
  requests: { cpu: 500m, memory: 1Gi }
podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
# A secret with the AWS_ variables.
s3Secret: ""
# In these three, each key replaces the chart's own, and null removes it. The backup takes only nodeAffinity from the nodes.
affinity: {}
podSecurityContext: {}
securityContext: {}

serviceAccount:
  create: false
  # Empty: NAME with `create`, otherwise the namespace's default.
  name: ""
  annotations: {}

# Only for the nodes. A constraint without labelSelector counts the nodes' pods.
topologySpreadConstraints: []
initContainers: []
extraContainers: []
terminationGracePeriodSeconds: 90
# Times and thresholds, such as periodSeconds.
startupProbe: {}
livenessProbe: {}
readinessProbe: {}

# The Service NAME-grpc.
service:
  annotations: {}
  # Leads clients to nodes that are not ready, from outside too. Empty: only with one node.
  publishNotReadyAddresses: null

outside:
  # HOST:PORT for clients outside Kubernetes. It adds the Service NAME-outside with that port.
  address: ""
  # LoadBalancer, NodePort, or ClusterIP behind a TCP route of your own.
  type: LoadBalancer
  annotations: {}
  loadBalancerSourceRanges: []
  loadBalancerClass: ""
  # Empty: Local for a LoadBalancer.
  externalTrafficPolicy: ""

# For the Prometheus Operator.
podMonitor:
  enabled: false
  labels: {}
  interval: 15s
  # A secret with cluster.ca.pem. Empty: the backup's.
  caSecret: ""

# Further manifests, such as a NetworkPolicy. They may be templates.
extraObjects: []

# Further names for the nodes' certificates, which have those of the Service and the outside address.
certNames: []
clusterDomain: cluster.local
# A secret of the type kubernetes.io/tls, with your own certificate for port 8081.
tlsSecret: ""
# The CIDR blocks of the nodes' pods, for policies with addresses. Any pod in them can claim a client's address.
trustedProxies: []

# Broker keys, as for --set.
keys:
  # Probes come by IPv4 or IPv6. A kernel without IPv6 needs 0.0.0.0.
  metricsPromExporterHost: "::"
# Further options of `minimq node`.
options: []

backup:
  enabled: true
  schedule: "0 * * * *"
  timeZone: ""
  # The secret with cluster.ca.pem, backup.yml and passphrase. Empty: NAME-backup.
  secret: ""
  # s3://BUCKET/PATH, or a folder on the volume NAME-backup.
  to: broker-a
  s3Secret: ""
  # Empty: small requests, and the nodes' limits.
  resources: {}
  storage:
    size: 50Gi
    class: ""
    labels: {}
    annotations: {}

restore:
  # A backup, written as backup.to. The release then has no nodes, but a job that restores the first node's volume.
  from: ""
  # Restores only what was stored at this time, in UTC.
  until: ""
