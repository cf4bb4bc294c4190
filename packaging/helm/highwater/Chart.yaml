apiVersion: v2
name: highwater
description: A Highwater cluster
type: application
version: 0.1.0
kubeVersion: ">=1.25.0-0"
