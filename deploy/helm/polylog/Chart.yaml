# SPDX-License-Identifier: Apache-2.0
apiVersion: v2
name: polylog
description: A Kafka, AMQP, RocketMQ and MQTT broker that keeps its data on three volumes, or in an S3-compatible bucket
type: application
version: 0.3.0
appVersion: "0.3.0"
# A node takes its id from the pod-index label.
kubeVersion: ">=1.28.0-0"
