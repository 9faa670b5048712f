apiVersion: v2
name: crds
description: Custom resource definitions of Millrace, kept when the release is uninstalled
type: application
version: 0.5.0
appVersion: 0.5.0
