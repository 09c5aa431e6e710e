apiVersion: v2
name: checkback
description: A message broker with transactional messages, for Apache RocketMQ's clients and tools
version: 0.1.0
appVersion: "0.1.0"
kubeVersion: ">=1.30.0-0"
