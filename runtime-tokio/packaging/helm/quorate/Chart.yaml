apiVersion: v2
name: quorate
description: Replicated key-value stores, consensus and service discovery
type: application
# make.py sets both to the version of the release.
version: 0.0.0
appVersion: "0.0.0"
kubeVersion: ">=1.25.0-0"
