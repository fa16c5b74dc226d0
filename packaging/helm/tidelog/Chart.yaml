apiVersion: v2
name: tidelog
description: A durable, replicated stream log for Kafka clients
type: application
version: 0.3.0
appVersion: 0.3.0
kubeVersion: ">=1.30.0-0"
keywords: [kafka, stream, log, raft]
annotations:
  artifacthub.io/license: MIT OR Apache-2.0
