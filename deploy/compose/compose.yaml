# SPDX-License-Identifier: Apache-2.0
# Three nodes with a volume each, for trying a cluster on one machine. From the repository root:
#
#   cargo xtask release && docker load --input target/artifacts/polylog-*-image.tar
#   docker compose -f deploy/compose/compose.yaml up
#   kcat -L -b 127.0.0.1:19092
#   docker compose -f deploy/compose/compose.yaml exec node-1 polylog node list
#
# Node N publishes Kafka on N9092, AMQP on N5672, RocketMQ on N9876, MQTT on N1883, messages over HTTP on N7080,
# SQL on N5439 and the administration on N7070.
# Run Kafka's and RocketMQ's clients on the host, `polylog produce` too: the nodes advertise 127.0.0.1. Clients in
# containers need a listener of their own: see "Advertised listeners" in docs/user/docker.md.
# The nodes admit anonymous clients and the user guest, so all ports stay on the host's loopback address.
name: polylog

x-node: &node
  image: &image localhost/polylog:0.3.0
  read_only: true
  depends_on:
    token: {condition: service_completed_successfully}
  healthcheck: {test: [CMD, polylog, ready], interval: 5s, timeout: 4s, start_period: 10m}
  stop_grace_period: 60s

x-settings: &settings
  POLYLOG_STORAGE: replicated
  POLYLOG_CLUSTER_PEERS: node-1,node-2,node-3
  POLYLOG_CLUSTER_JOIN_TOKEN_FILE: /run/polylog-join/token
  POLYLOG_LOG_FORMAT: json
  POLYLOG_SHARDS: "6"
  POLYLOG_INSECURE_ALLOW_ANONYMOUS: "true"
  POLYLOG_INSECURE_ALLOW_REMOTE_GUEST: "true"

services:
  # Creates the nodes' shared secret at the first start.
  token:
    image: *image
    entrypoint: [sh, -c, "test -s token || head -c 32 /dev/urandom | base64 > token"]
    volumes: [token:/var/lib/polylog]

  node-1:
    <<: *node
    volumes: [node-1:/var/lib/polylog, token:/run/polylog-join:ro]
    environment:
      <<: *settings
      POLYLOG_NODE_ID: "1"
      POLYLOG_NODE_ZONE: zone-1
      POLYLOG_KAFKA_ADVERTISE: 127.0.0.1:19092
      POLYLOG_ROCKETMQ_ADVERTISE: 127.0.0.1:19876
    ports:
      - 127.0.0.1:19092:9092
      - 127.0.0.1:15672:5672
      - 127.0.0.1:19876:9876
      - 127.0.0.1:11883:1883
      - 127.0.0.1:17080:7080
      - 127.0.0.1:15439:5439
      - 127.0.0.1:17070:7070

  node-2:
    <<: *node
    volumes: [node-2:/var/lib/polylog, token:/run/polylog-join:ro]
    environment:
      <<: *settings
      POLYLOG_NODE_ID: "2"
      POLYLOG_NODE_ZONE: zone-2
      POLYLOG_KAFKA_ADVERTISE: 127.0.0.1:29092
      POLYLOG_ROCKETMQ_ADVERTISE: 127.0.0.1:29876
    ports:
      - 127.0.0.1:29092:9092
      - 127.0.0.1:25672:5672
      - 127.0.0.1:29876:9876
      - 127.0.0.1:21883:1883
      - 127.0.0.1:27080:7080
      - 127.0.0.1:25439:5439
      - 127.0.0.1:27070:7070

  node-3:
    <<: *node
    volumes: [node-3:/var/lib/polylog, token:/run/polylog-join:ro]
    environment:
      <<: *settings
      POLYLOG_NODE_ID: "3"
      POLYLOG_NODE_ZONE: zone-3
      POLYLOG_KAFKA_ADVERTISE: 127.0.0.1:39092
      POLYLOG_ROCKETMQ_ADVERTISE: 127.0.0.1:39876
    ports:
      - 127.0.0.1:39092:9092
      - 127.0.0.1:35672:5672
      - 127.0.0.1:39876:9876
      - 127.0.0.1:31883:1883
      - 127.0.0.1:37080:7080
      - 127.0.0.1:35439:5439
      - 127.0.0.1:37070:7070

volumes:
  token:
  node-1:
  node-2:
  node-3:
