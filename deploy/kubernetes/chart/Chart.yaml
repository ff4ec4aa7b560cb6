apiVersion: v2
name: quorate
description: The operator for Quorate, PostgreSQL that keeps every acknowledged transaction
type: application
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.29.0-0"
