apiVersion: v2
name: windlass
description: A job queue, task scheduler and message broker, with its workers
type: application
version: 0.2.0
appVersion: "0.2.0"
kubeVersion: ">=1.30.0-0"
