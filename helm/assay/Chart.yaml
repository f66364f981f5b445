apiVersion: v2
name: assay
description: Scores conversations with reward models, exactly
type: application
version: 0.14.0
appVersion: 0.14.0
kubeVersion: ">=1.30.0-0"
