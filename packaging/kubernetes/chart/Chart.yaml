apiVersion: v2
name: minimq
description: Nodes of mini-MQ, with one address for all clients and an hourly backup
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.30.0-0"
annotations:
  # The default of image.repository. In values.yaml, Helm would warn about one of the two forms of `image`.
  repository: minimq
