apiVersion: v2
name: chancery
description: Highly available SPIFFE issuance cluster, with agents and a registrar for pods
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.30.0-0"
keywords: [spiffe, spire, identity]
