# The release NAME needs the secrets NAME-key and NAME-backup. See docs/reference/kubernetes.md.

image: minimq:0.1.7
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
resources:
  requests: { cpu: 500m, memory: 1Gi }
nodeSelector: {}
tolerations: []

outside:
  # HOST:PORT for clients outside Kubernetes. It adds the Service NAME-outside with that port.
  address: ""
  # LoadBalancer, NodePort, or ClusterIP behind a TCP route of your own.
  type: LoadBalancer
  annotations: {}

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
  # s3://BUCKET/PATH, or a folder on the volume NAME-backup.
  to: broker-a
  # A secret with the AWS_ variables.
  s3Secret: ""
  storage:
    size: 50Gi
    class: ""

restore:
  # A backup, written as backup.to. The release then has no nodes, but a job that restores the first node's volume.
  from: ""
  # Restores only what was stored at this time, in UTC.
  until: ""
