# SPDX-License-Identifier: Apache-2.0
"""The cases that need three nodes."""

import contextlib
import functools
import os
import re

import confluent_kafka

import clients
import cluster
from case import ALONE, Case, Skip, equal, expect, until
from features import Fixture
from features.groups import Group, collected, every
from group_wire import GroupWire
from node_process import DIRECT
from records import Record
from tools import CLUSTER, TOPICS, KafkaTools

TOPIC = "rolling"
ZONE_READERS, ZONE_RECORDS, ZONE_RECORD_BYTES = 3, 20, 50_000


def brokers_and_racks(shared):
    if "apache-kafka" in shared.absent:
        raise Skip(shared.absent["apache-kafka"])
    broker, tools = shared.broker(), shared.client(KafkaTools)
    rows = tools.well(CLUSTER, "list-endpoints").rows()[:-1]
    wanted = [[str(number), *broker.addresses[number].split(":"), zone] for number, zone in enumerate(cluster.ZONES)]
    equal([row[:4] for row in rows], wanted, "id, host, port and rack of each broker")
    tools.well(TOPICS, "--create", "--if-not-exists", "--topic", "spread", "--partitions", 3, "--replication-factor", 3)
    rows = tools.well(TOPICS, "--describe", "--topic", "spread").rows()
    equal(sorted(row[row.index("Leader:") + 1] for row in rows if "Leader:" in row), ["0", "1", "2"], "the leaders")


def rolling_restart(shared, kind):
    """An idempotent producer sees no error, and its records are stored once and in order. A group member reads them all.

    The member commits nothing, so a client that rejoins after losing its coordinator reads the same offsets again.
    """
    if kind.name in shared.absent:
        raise Skip(shared.absent[kind.name])
    # One kcat process writes to one partition. kafkajs retries several partitions wrongly (docs/compat/cluster.md).
    count = 1 if kind.name in ("kcat", "kafkajs") else 3
    with contextlib.ExitStack() as stack:
        broker = stack.enter_context(shared.fresh())
        wire = stack.enter_context(GroupWire(broker.host_port))
        wire.made(TOPIC, count)
        client = stack.enter_context(contextlib.closing(kind(broker.address)))
        group = stack.enter_context(Group(Fixture(broker, client, TOPIC, wire)))
        member = group.join(session_ms=30_000)
        group.shared_out(every(TOPIC, count))
        producer = stack.enter_context(contextlib.closing(client.producer(idempotent=True, linger_ms=1)))
        values = []

        def send():
            values.append(b"%d" % len(values))
            for partition in range(count):
                producer.send(TOPIC, partition, Record(value=values[-1]))

        cluster.rolling_restart(broker, send)
        equal([outcome for outcome in producer.finish(120) if isinstance(outcome, Exception)], [], "the failed sends")
        came = collected([member], {(TOPIC, partition, len(values) - 1) for partition in range(count)})
        for partition in range(count):
            seen = dict.fromkeys((record.offset, record.value) for record in came if record.partition == partition)
            equal(list(seen), list(enumerate(values)), f"partition {partition}")


def zone_read_bytes(node):
    """The bytes that `node` read from other zones, as `[crossed, saved]`."""
    with DIRECT.open(f"http://{node.served_at('http')}/metrics", timeout=60) as response:
        page = response.read().decode()
    found = dict(re.findall(r'^polylog_forward_zone_read_bytes_total.*outcome="(\w+)"\S* (\d+)$', page, re.MULTILINE))
    return [int(found["crossed"]), int(found["saved"])]


def shared_reads(shared):
    """Consumers with one `client.rack` move to the node of their zone, which gets each record once for all of them."""
    broker, topic = shared.broker(), "zones"
    settings = {"bootstrap.servers": broker.address, "log_level": 0}
    with contextlib.ExitStack() as stack:
        stack.enter_context(GroupWire(broker.host_port)).made(topic)
        producer = confluent_kafka.Producer(settings)
        gateway = (producer.list_topics(topic, 60).topics[topic].partitions[0].leader + 1) % len(cluster.ZONES)
        settings |= {"group.id": topic, "enable.auto.commit": False, "client.rack": cluster.ZONES[gateway]}
        consumers = [confluent_kafka.Consumer(settings) for _ in range(ZONE_READERS)]
        for consumer in consumers:
            stack.callback(consumer.close)
            consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])

        def exchange(count):
            """Returns the bytes that crossed and that were saved while every consumer read `count` new records."""
            before = zone_read_bytes(broker.nodes[gateway])
            values = [os.urandom(ZONE_RECORD_BYTES) for _ in range(count)]
            for value in values:
                producer.produce(topic, value, partition=0)
            equal(producer.flush(60), 0, "the unacknowledged records")
            for consumer in consumers:
                equal([message.value() for message in consumer.consume(count, 60)], values, "the records")
            return [now - then for now, then in zip(zone_read_bytes(broker.nodes[gateway]), before)]

        until(lambda: sum(exchange(1)) >= ZONE_READERS * ZONE_RECORD_BYTES, 120, "all consumers read in their zone")
        (crossed, saved), size = exchange(ZONE_RECORDS), ZONE_RECORDS * ZONE_RECORD_BYTES
        expect(size <= crossed < 1.1 * size, f"{crossed} bytes crossed for records of {size} bytes")
        equal(saved, (ZONE_READERS - 1) * crossed, "the saved bytes")


def cases(shared):
    if cluster.IS_ON:
        yield Case("kafka/cluster/shared reads of a zone", "confluent-kafka", "", "", lambda: shared_reads(shared))
        yield Case("kafka/cluster/brokers and racks", KafkaTools.name, "", "", lambda: brokers_and_racks(shared))
        for kind in clients.ALL:
            if not {"idempotent_restarts", "group_alone"} & set(kind.cannot):
                run = functools.partial(rolling_restart, shared, kind)
                yield Case(f"kafka/cluster/rolling restart/{kind.name}", kind.name, "", "", run, ALONE)
