# SPDX-License-Identifier: Apache-2.0
"""The arguments that RabbitMQ lacks: order by key, batches, and the limit on the wait under overload."""

import collections
import contextlib
import random
import time

import pika
from brokers import Polylog
from case import Case, equal, expect, until
from confluent_kafka import KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic, OffsetSpec

WAIT_S_MAX = 30
PRECONDITION_FAILED = 406


def connect(broker):
    return pika.BlockingConnection(pika.ConnectionParameters(*broker.host_port))


def fill(channel, queue, keys):
    """Publishes the numbers from 0 on, one for each key."""
    for number, key in enumerate(keys):
        channel.basic_publish("", queue, str(number), pika.BasicProperties(headers={"x-key": key}))


def pump(connection, holds, what):
    until(lambda: connection.process_data_events(0.005) or holds(), WAIT_S_MAX, what)


def refusal(connection, act):
    try:
        act(connection.channel())
    except pika.exceptions.ChannelClosedByBroker as closed:
        return closed.reply_code
    return None


def order_by_key(shared):
    """Eight consumers reject at random, and no two of them hold one key. Each key's messages finish in order."""
    keys, chance = [f"key-{number % 7}" for number in range(140)], random.Random(1)
    held, finished, widths = {}, collections.defaultdict(list), []

    def take(channel, delivery, properties, body):
        key = properties.headers["x-key"]
        expect(key not in held, f"two consumers hold {key}")
        held[key] = channel, delivery.delivery_tag, int(body)

    def settle():
        widths.append(len(held))
        for key in [key for key in held if chance.random() < 0.8]:
            channel, tag, number = held.pop(key)
            if chance.random() < 0.2:
                channel.basic_reject(tag, requeue=True)
            else:
                finished[key].append(number)
                channel.basic_ack(tag)
        return sum(map(len, finished.values())) == len(keys)

    with connect(shared.broker()) as connection:
        channel = connection.channel()
        channel.queue_declare("by-key", durable=True, arguments={"x-order-by-key": True})
        for consumer in [connection.channel() for _ in range(8)]:
            consumer.basic_qos(prefetch_count=1)
            consumer.basic_consume("by-key", take)
        fill(channel, "by-key", keys)
        pump(connection, settle, "all messages finish")
        equal(finished, {f"key-{key}": list(range(key, len(keys), 7)) for key in range(7)}, "the order of each key")
        expect(max(widths) > 1, "the consumers never worked at the same time")
        ranked = {"x-order-by-key": True, "x-max-priority": 3}
        codes = [
            refusal(connection, lambda it: it.basic_consume("by-key", take, auto_ack=True)),
            refusal(connection, lambda it: it.queue_declare("ranked", durable=True, arguments=ranked)),
            refusal(connection, lambda it: it.queue_declare("by-key", durable=True)),
        ]
        equal(codes, [PRECONDITION_FAILED] * 3, "automatic acknowledgement, priorities, and another declaration")
        channel.queue_delete("by-key")


def batches(shared):
    """Full batches leave at once, and the rest leaves after the wait. `x-batch-remaining` counts down."""
    remaining = []

    def take(channel, delivery, properties, _):
        remaining.append(properties.headers["x-batch-remaining"])
        if remaining[-1] == 0:
            channel.basic_ack(delivery.delivery_tag, multiple=True)

    with connect(shared.broker()) as connection:
        channel = connection.channel()
        channel.queue_declare("batched", durable=True)
        channel.confirm_delivery()
        fill(channel, "batched", "abcdefghij")
        channel.basic_qos(prefetch_count=4)
        channel.basic_consume("batched", take, arguments={"x-batch-size": 100, "x-batch-wait-ms": 50})
        pump(connection, lambda: len(remaining) == 10, "all batches arrive")
        equal(remaining, [3, 2, 1, 0, 3, 2, 1, 0, 1, 0], "the countdowns under a prefetch of 4")
        channel.queue_delete("batched")


def fail_fast(shared):
    """Beyond a quota, a publish to a queue or topic with a wait is refused and not stored. Other publishes wait."""
    body = bytes(20_000)
    with shared.fresh() as broker, connect(broker) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("hurried", durable=True, arguments={"x-overload-wait-ms": 0})
        channel.queue_declare("patient", durable=True)
        servers = {"bootstrap.servers": broker.served_at("kafka"), "log_level": 0}
        admin = AdminClient(servers)
        admin.create_topics([NewTopic("quick", 1, config={"overload.wait.ms": "0"})])["quick"].result(WAIT_S_MAX)
        broker.operate("POST", "quotas", {"namespace": "/", "limits": {"in_bytes_per_s": 100_000}})
        confirmed_count, deadline = 0, time.monotonic() + WAIT_S_MAX
        with contextlib.suppress(pika.exceptions.NackError):
            while time.monotonic() < deadline:
                channel.basic_publish("", "hurried", body)
                confirmed_count += 1
            raise AssertionError("no publish is refused")
        for _ in range(3):
            channel.basic_publish("", "patient", body)
        counts = [channel.queue_declare(name, passive=True).method.message_count for name in ("hurried", "patient")]
        equal(counts, [confirmed_count, 3], "the stored messages")

        producer, codes = Producer({**servers, "retries": 0, "linger.ms": 0}), []

        def produce():
            producer.produce("quick", body, on_delivery=lambda error, _: codes.append(error and error.code()))
            producer.flush(WAIT_S_MAX)
            return codes[-1]

        equal(until(produce, WAIT_S_MAX, "a record is refused"), KafkaError.NOT_ENOUGH_REPLICAS, "Kafka's error")
        [end] = admin.list_offsets({TopicPartition("quick", 0): OffsetSpec.latest()}).values()
        equal(end.result(WAIT_S_MAX).offset, codes.count(None), "the stored records")


def cases(shared):
    for case in (order_by_key, batches, fail_fast) if shared.kind is Polylog else ():
        yield Case(f"amqp/own/{case.__name__}", "", "", case.__doc__, lambda case=case: case(shared), lane="own")
