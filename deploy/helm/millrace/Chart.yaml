apiVersion: v2
name: millrace
description: A Kafka-compatible broker and its controllers
type: application
version: 0.6.0
appVersion: "0.6.0"
# StatefulSet start ordinals are stable from 1.31. The suffix admits versions such as 1.31.2-eks-1.
kubeVersion: ">=1.31.0-0"
