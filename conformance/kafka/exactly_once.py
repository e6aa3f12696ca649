# SPDX-License-Identifier: Apache-2.0
"""Unmodified programs that stand on transactions: Kafka Streams, Connect, MirrorMaker, Flink and Spark.

Owns: the programs' settings, and the cases. Must not know: which broker is under test.

Each program that writes is killed with a transaction in flight, and so is Polylog. Each output must then exist once.
Apache Kafka is spared: its single node can leave a transaction hanging when the timeout falls into a restart.
"""

import contextlib
import functools
import glob
import json
import os
import shutil
import subprocess
import urllib.request

import confluent_kafka

from broker import Broker
from case import ALONE, Case, Refused, Skip, equal, expect
from compacted import SOON
from connect import MIRROR, QUICK, STRING, Pipe, Process, Worker, folder, mirror_properties, write_properties
from node_process import DIRECT
from ports import free_port
from transaction_cases import EVERY, shard_counts
from transaction_wire import RawWriter, TransactionWire

NAME = "exactly-once"
DISTRIBUTED = "org.apache.kafka.connect.cli.ConnectDistributed"
WAIT_S = 240
USERS = 10


class Stage(contextlib.ExitStack):
    """A broker of the case's own, a connection that outlasts the broker's restarts, and a producer for the input."""

    def __init__(self, shared, name):
        super().__init__()
        self.shared, shards = shared, shard_counts(shared)[-1]
        # Flink's transactions may last an hour.
        settings = {"kafka.transaction_timeout_ms_max": "1h"} if shared.kind is Broker else {"transaction.max.timeout.ms": 3_600_000}
        self.broker = self.enter_context(shared.fresh({**settings, **({"shards": shards} if shards else {})}))
        self.wire = self.enter_context(TransactionWire(self.broker.host_port))
        self.folder = folder(self.broker, name)
        own = {"enable.idempotence": True, "partitioner": "murmur2_random", "log_level": 0}
        self.producer = confluent_kafka.Producer({"bootstrap.servers": self.broker.address, **own})

    def java(self, program, main, *options):
        place = self.shared.programs[program]
        path = os.pathsep.join([os.path.join(place, "classes"), os.path.join(place, "jars", "*")])
        quiet = ["-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", f"-Djava.io.tmpdir={self.folder}"]
        return ["java", "-Xmx600m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", *quiet, *options, "-cp", path, main]

    def run(self, command):
        return self.enter_context(Process(command, os.path.join(self.folder, "program.log")))

    def values(self, topic, partitions=EVERY, committed=True):
        """Nothing, while the topic is unknown or has no leader."""
        try:
            return [value for partition in partitions for value in self.wire.values(topic, partition, committed=committed)]
        except Refused:
            return []

    def kill_broker(self, topic, partitions=EVERY):
        self.broker.kill()
        self.broker.start()
        self.wire = self.enter_context(TransactionWire(self.broker.host_port))
        self.wire.settled(topic, len(partitions))

    def through_kills(self, process, topic, partitions, write, restart):
        """Kills the program and then the broker, each while a transaction is open. `write` adds input, and returns its total."""

        def is_open():
            write()
            return any(len(set(self.wire.ends(topic, partition))) > 1 for partition in partitions)

        def catches_up():
            total = write()
            process.until(lambda: len(self.values(topic, partitions)) >= total, f"{total} outputs", WAIT_S)

        catches_up()
        process.until(is_open, "a transaction is open", WAIT_S)
        process.kill()
        restart()
        catches_up()
        if self.shared.kind is Broker:
            process.until(is_open, "a transaction is open", WAIT_S)
            self.kill_broker(topic, partitions)
            catches_up()
        catches_up()


def streams(stage):
    topic, clicks, state = "counted", [], os.path.join(stage.folder, "state")
    for each in ("names", "clicks", topic):
        stage.wire.made(each, len(EVERY))
    for user in range(USERS):
        stage.producer.produce("names", f"name-{user}", f"user-{user}")
    equal(stage.producer.flush(WAIT_S), 0, "the names that are not acknowledged")

    def write():
        for user in range(USERS):
            clicks.append(user)
            stage.producer.produce("clicks", f"user-{user}", f"page-{len(clicks)}")
        return len(clicks)

    def is_compacted():
        counted = len(stage.values(topic))
        if counted == len(clicks):
            write()
        return counted > 10 * USERS and 0 < len(stage.values("counter-counts-changelog", committed=False)) < counted / 2

    def restart():
        shutil.rmtree(state)
        process.start()

    changelog = [f"{name}={value}" for name, value in SOON.items()]
    process = stage.run([*stage.java("streams", "CountAndJoin"), stage.broker.address, state, *changelog])
    process.until(is_compacted, "the changelog is compacted", WAIT_S)
    stage.through_kills(process, topic, EVERY, write, restart)
    counted = stage.values(topic)
    equal(len(counted), len(clicks), "the number of outputs")
    for user in range(USERS):
        wanted = [b"name-%d %d" % (user, count + 1) for count in range(clicks.count(user))]
        equal([value for value in counted if value.startswith(b"name-%d " % user)], wanted, f"the counts of user {user}")


def connect(stage):
    pipe, address = Pipe(stage.folder, "lines", STRING), f"http://127.0.0.1:{free_port()}"
    pipe.made(stage.wire)
    settings = {"bootstrap.servers": stage.broker.address, "group.id": "workers", "listeners": address, **QUICK}
    settings |= {"exactly.once.source.support": "enabled", "key.converter": STRING, "value.converter": STRING}
    for kind in ("config", "offset", "status"):
        settings |= {f"{kind}.storage.topic": f"connect-{kind}", f"{kind}.storage.replication.factor": 1}
    properties = os.path.join(stage.folder, "worker.properties")
    write_properties(properties, {**settings, "scheduled.rebalance.max.delay.ms": 0})
    worker = stage.enter_context(Worker(stage.folder, DISTRIBUTED, [properties]))
    source = {"connector.class": "org.apache.kafka.connect.file.FileStreamSourceConnector", "file": pipe.source, "topic": pipe.name}
    # A transaction then stays open for up to a second, so that a kill can meet the transaction.
    source |= {"exactly.once.support": "required", "transaction.boundary": "interval", "transaction.boundary.interval.ms": "1000"}

    def is_created():
        request = urllib.request.Request(f"{address}/connectors/lines/config", json.dumps(source).encode(), {"Content-Type": "application/json"}, method="PUT")
        try:
            with DIRECT.open(request, timeout=WAIT_S):
                return True
        except OSError:
            return False

    def write():
        pipe.write(5)
        return len(pipe.written)

    write()
    worker.until(is_created, "the connector is created")
    stage.through_kills(worker, pipe.name, [0], write, worker.start)
    equal(stage.values(pipe.name, [0]), [line.encode() for line in pipe.written], "the lines")


def mirror(stage):
    topic, written = "mirrored", []
    source = stage.enter_context(stage.shared.fresh())
    wire = stage.enter_context(TransactionWire(source.host_port))
    writer = RawWriter(wire, wire.made(topic), is_new=True).started()

    def write():
        writer.write(topic, [0], b"aborted")
        writer.abort()
        written.append(b"%d" % len(written))
        writer.write(topic, [0], written[-1])
        writer.commit()
        return len(written)

    settings = {"target.exactly.once.source.support": "enabled", "source.consumer.isolation.level": "read_committed"}
    settings |= {"dedicated.mode.enable.internal.rest": "true", "listeners": "http://127.0.0.1:0", "target.scheduled.rebalance.max.delay.ms": 0}
    properties = os.path.join(stage.folder, "mirror.properties")
    write_properties(properties, {**mirror_properties(source.address, stage.broker.address, topic), **settings})
    worker = stage.enter_context(Worker(stage.folder, MIRROR, [properties]))
    stage.through_kills(worker, topic, [0], write, worker.start)
    equal(stage.values(topic, [0]), written, "the mirrored values")


def flink(naming, stage):
    topic, written, checkpoints = "copied", [], os.path.join(stage.folder, "checkpoints")
    for each in ("lines", topic):
        stage.wire.made(each, len(EVERY))

    def write():
        for partition in EVERY:
            written.append(b"%d" % len(written))
            stage.producer.produce("lines", written[-1], partition=partition)
        return len(written)

    def restart():
        complete = map(os.path.dirname, glob.glob(os.path.join(checkpoints, "*", "chk-*", "_metadata")))
        process.command.append(max(complete, key=lambda path: int(path.rsplit("-", 1)[1])))
        process.start()

    process = stage.run([*stage.java("flink", "FlinkCopy"), stage.broker.address, naming, checkpoints])
    stage.through_kills(process, topic, EVERY, write, restart)
    stage.wire.await_markers(topic, len(EVERY))
    equal(sorted(stage.values(topic)), sorted(written), "the copies")


def spark(stage):
    topic = stage.wire.made("mixed", len(EVERY))
    writer = RawWriter(stage.wire, topic, is_new=True, timeout_ms=600_000).started()
    for number in range(5):
        writer.write(topic, EVERY, b"value %d" % number)
        equal(writer.end(commits=number % 2 == 1), 0, "the error of the end")
    # The other partitions end in an aborted record and its marker.
    writer.write(topic, [0], b"value open")
    command = [*stage.java("spark", "SparkRead", "--add-opens=java.base/sun.nio.ch=ALL-UNNAMED"), stage.broker.address, topic]
    done = subprocess.run(command, cwd=stage.folder, capture_output=True, timeout=WAIT_S, check=False)
    expect(done.returncode == 0, lambda: f"Spark ends with {done.returncode}: {done.stderr[-3000:]}")
    equal(sorted(line for line in done.stdout.splitlines() if line.startswith(b"value")), [b"value 1"] * 4 + [b"value 3"] * 4, "the values")


FLINK = "Flink's exactly-once sink, restored from a checkpoint, with"
# Name, installed program, case, title.
CASES = [
    ("streams", "streams", streams, "Kafka Streams, `exactly_once_v2`: a count and a join, restored from a compacted changelog"),
    ("connect", "connect", connect, "Connect in distributed mode: an exactly-once source"),
    ("mirror", "connect", mirror, "MirrorMaker 2, exactly once, from a topic with aborted transactions"),
    ("flink incrementing", "flink", functools.partial(flink, "INCREMENTING"), f"{FLINK} a new transactional id for each checkpoint"),
    ("flink pooling", "flink", functools.partial(flink, "POOLING"), f"{FLINK} a pool of transactional ids"),
    ("spark", "spark", spark, "Spark reads `read_committed` past aborted transactions, and stops at an open transaction"),
]


def cases(shared):
    """The cases, for run.py."""
    for name, program, work, title in CASES if not shared.quick else ():

        def run(name=name, program=program, work=work):
            if program not in shared.programs:
                raise Skip(shared.absent.get(program, "it is not installed"))
            with Stage(shared, name.replace(" ", "-")) as stage:
                work(stage)

        versions = "Streams 4.4.0, Connect 4.4.0, Flink 2.2.1, Spark 4.3.0"
        # A second try could hide a lost or repeated record.
        yield Case(f"kafka/{NAME}/{name}", NAME, versions, title, run, ALONE, retries=False)
