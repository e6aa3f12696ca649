# SPDX-License-Identifier: Apache-2.0
"""A share consumer of confluent-kafka 2.16 or later (pip install confluent-kafka).

    share_demo.py configure GROUP NAME=VALUE...
    share_demo.py work GROUP TOPIC COUNT    prints COUNT deliveries; releases "flaky" once and "broken" always
"""

import sys
import time

from confluent_kafka import AcknowledgeType, ShareConsumer
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource

BROKER = {"bootstrap.servers": "127.0.0.1:9092"}
WAIT_S = 60


def configure(group, *pairs):
    entries = [ConfigEntry(*pair.split("=", 1), incremental_operation=AlterConfigOpType.SET) for pair in pairs]
    admin = AdminClient(BROKER)
    for changed in admin.incremental_alter_configs([ConfigResource("group", group, incremental_configs=entries)]).values():
        changed.result(WAIT_S)


def work(group, topic, count):
    left, end = int(count), time.monotonic() + WAIT_S
    with ShareConsumer({**BROKER, "group.id": group, "share.acknowledgement.mode": "explicit"}) as consumer:
        consumer.subscribe([topic])
        while left > 0:
            if time.monotonic() > end:
                sys.exit(f"{left} deliveries did not come")
            for message in consumer.poll(1):
                value, delivery = message.value().decode(), message.delivery_count()
                fails = value == "broken" or (value == "flaky" and delivery == 1)
                print(f"{message.key().decode()} {value}: delivery {delivery} {'fails' if fails else 'works'}")
                consumer.acknowledge(message, AcknowledgeType.RELEASE if fails else AcknowledgeType.ACCEPT)
                left -= 1
            consumer.commit_sync()


if __name__ == "__main__":
    {"configure": configure, "work": work}[sys.argv[1]](*sys.argv[2:])
