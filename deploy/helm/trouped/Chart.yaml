apiVersion: v2
name: trouped
description: An etcd-compatible key-value store
type: application
version: 0.10.0
appVersion: 0.10.0
# Older StatefulSets ignore minReadySeconds. The "-0" admits vendors' versions, such as 1.30.2-eks.
kubeVersion: ">=1.23.0-0"
keywords: [etcd, key-value, raft]
