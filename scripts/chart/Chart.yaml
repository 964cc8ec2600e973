apiVersion: v2
name: curve-nbd
description: Replicated block volumes for Kubernetes, from the nodes' disks or from an existing cluster
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.34.0-0"
