apiVersion: v2
name: minimq
description: Nodes of mini-MQ, with one address for all clients and an hourly backup
version: 0.1.7
appVersion: 0.1.7
kubeVersion: ">=1.30.0-0"
