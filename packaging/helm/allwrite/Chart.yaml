apiVersion: v2
name: allwrite
description: Multi-master PostgreSQL
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: '>= 1.27.0-0'
