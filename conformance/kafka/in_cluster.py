# SPDX-License-Identifier: Apache-2.0
"""The cases that need three nodes."""

import contextlib
import functools

import clients
import cluster
from case import Case, Skip, equal
from features import Fixture
from features.groups import Group, collected, every
from group_wire import GroupWire
from records import Record
from tools import CLUSTER, TOPICS, KafkaTools

TOPIC, PARTITIONS = "rolling", 3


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
    """An idempotent producer sees no error, and a group member receives each record once and in order."""
    if kind.name in shared.absent:
        raise Skip(shared.absent[kind.name])
    with contextlib.ExitStack() as stack:
        broker = stack.enter_context(shared.fresh())
        wire = stack.enter_context(GroupWire(broker.host_port))
        wire.made(TOPIC, PARTITIONS)
        client = stack.enter_context(contextlib.closing(kind(broker.address)))
        group = stack.enter_context(Group(Fixture(broker, client, TOPIC, wire)))
        member = group.join(session_ms=30_000)
        group.shared_out(every(TOPIC, PARTITIONS))
        producer = stack.enter_context(contextlib.closing(client.producer(idempotent=True, linger_ms=1)))
        values = []

        def send():
            values.append(b"%d" % len(values))
            for partition in range(PARTITIONS):
                producer.send(TOPIC, partition, Record(value=values[-1]))

        cluster.rolling_restart(broker, send)
        equal([outcome for outcome in producer.finish(120) if isinstance(outcome, Exception)], [], "the failed sends")
        came = collected([member], {(TOPIC, partition, len(values) - 1) for partition in range(PARTITIONS)})
        for partition in range(PARTITIONS):
            equal([record.value for record in came if record.partition == partition], values, f"partition {partition}")


def cases(shared):
    if cluster.IS_ON:
        yield Case("kafka/cluster/brokers and racks", KafkaTools.name, "", "", lambda: brokers_and_racks(shared))
        for kind in clients.ALL:
            if not {"idempotent_restarts", "group_alone"} & set(kind.cannot):
                run = functools.partial(rolling_restart, shared, kind)
                yield Case(f"kafka/cluster/rolling restart/{kind.name}", kind.name, "", "", run)
