apiVersion: v2
name: trouped
description: An etcd-compatible key-value store
type: application
version: 0.6.0
appVersion: 0.6.0
keywords: [etcd, key-value, raft]
