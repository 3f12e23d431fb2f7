apiVersion: v2
name: primacy
description: A PostgreSQL cluster with automatic failover
type: application
version: 0.4.0
appVersion: "0.4.0"
kubeVersion: ">=1.27.0-0"
