# SPDX-License-Identifier: Apache-2.0
"""Consume-transform-produce loops: read in every protocol, and run through kills.

Owns: the loops' processes, their input, and the cases.

A loop takes an address, an input topic, an output topic and a timeout. The output's name is also the loop's group, static
member and transactional id. A loop writes `out VALUE` for each input to the same partition, and commits the input's
offsets in that transaction. Each third transaction writes `aborted VALUE` instead, aborts, and reads those inputs again.

For a long run with a line per round: `cargo xtask conformance kafka --rounds 50 --only loops/kills`.
"""

import collections
import contextlib
import functools
import os
import random
import sys
import time

import confluent_kafka

import other_readers
from broker import Broker
from case import ALONE, Case, Skip, equal, expect, until
from clients import Confluent, FranzGo, Java
from connect import Process
from records import Record, noise
from transaction_cases import EVERY, shard_counts, start
from transaction_wire import RawWriter, TransactionWire
from wire import batch

NAME = "loops"
WAIT_S = 120
# A reader that would deliver an open record gets this long to do so.
SILENCE_S = 0.5
TIMEOUT_S = 4
# No partition may hold back a record for longer than the timeout and this.
GRACE_S = 10


def loop(kind, broker, source, timeout_s):
    if kind is Java:
        command = [*Java.command[:-1], "Loop"]
    elif kind is FranzGo:
        command = [*FranzGo.command, "loop"]
    else:
        command = [sys.executable, os.path.join(os.path.dirname(os.path.abspath(__file__)), "loop_program.py")]
    arguments = [broker.address, source, output_of(kind), str(timeout_s * 1000)]
    return Process(command + arguments, f"{broker.data_dir}.{kind.name}.log")


def output_of(kind):
    return f"output-{kind.name}"


class Input:
    """Writes `PARTITION NUMBER` to each partition of the topic `input`, once and in order also through kills."""

    topic = "input"

    def __init__(self, broker, wire):
        wire.made(self.topic, len(EVERY))
        self.producer = confluent_kafka.Producer({"bootstrap.servers": broker.address, "enable.idempotence": True, "log_level": 0})
        self.count = 0

    def write(self, count):
        for number in range(self.count, self.count + count):
            for partition in EVERY:
                self.producer.produce(self.topic, b"%d %d" % (partition, number), b"key", partition)
        self.count += count

    def outputs(self, partition):
        return [b"out %d %d" % (partition, number) for number in range(self.count)]

    def done(self, wire, kind):
        """How many inputs a loop has committed."""
        return sum(max(0, offset) for offset in wire.committed(output_of(kind), self.topic, EVERY).values())

    def is_done(self, wire, kind):
        return self.done(wire, kind) == self.count * len(EVERY)

    def check(self, wire, kind):
        wire.await_markers(output_of(kind), len(EVERY))
        for partition in EVERY:
            equal(wire.values(output_of(kind), partition), self.outputs(partition), f"{kind.name}: the output of partition {partition}")
        stored = (value for partition in EVERY for value in wire.values(output_of(kind), partition, committed=False))
        expect(any(value.startswith(b"aborted") for value in stored), f"{kind.name} has aborted nothing")


def subscribed(stack, broker, topic):
    """The other protocols' readers. Apache Kafka has none."""
    if not isinstance(broker, Broker):
        return []
    return [stack.enter_context(kind(broker, topic, EVERY)) for kind in other_readers.ALL]


def counts(readers):
    for reader in readers:
        reader.poll()
    return {type(reader).__name__: len(reader.values) for reader in readers}


def await_count(readers, count):
    until(lambda: all(each >= count for each in counts(readers).values()), WAIT_S, lambda: f"{count} records each: {counts(readers)}")


def read_everywhere(kind, broker, wire, stack):
    source, output = Input(broker, wire), wire.made(output_of(kind), len(EVERY))
    readers = subscribed(stack, broker, output)
    process = stack.enter_context(loop(kind, broker, source.topic, 60))
    for _ in range(5):
        source.write(10)
        process.until(lambda: counts(readers) is not None and source.is_done(wire, kind), "the loop commits its input")
    source.check(wire, kind)
    await_count(readers, source.count * len(EVERY))
    for reader in readers:
        values = sorted(reader.values, key=lambda value: value.split()[1]) if reader.is_ordered else sorted(reader.values)
        wanted = [value for partition in EVERY for value in source.outputs(partition)]
        equal(values, wanted if reader.is_ordered else sorted(wanted), type(reader).__name__)


def held_back(megabytes, broker, wire, stack):
    """An open transaction holds back later records. After its abort, only those later records arrive."""
    topic = wire.made("held", len(EVERY))
    readers = subscribed(stack, broker, topic)
    writer, big = RawWriter(wire, topic, is_new=True, timeout_ms=600_000).started(), noise(1_000_000)
    for number, commits in enumerate((False, True)):
        before = counts(readers)
        writer.write(topic, EVERY, b"%d transactional" % number, key=b"key")
        for written in range(0 if commits else megabytes):
            writer.write(topic, [EVERY[-1]], big, key=b"key")
            # A poll keeps the readers' connections alive, but can take seconds.
            if written % 40 == 39:
                equal(counts(readers), before, "while open")
        for partition in EVERY:
            wire.produce(topic, batch([Record(b"key", b"%d plain" % number)]), partition)
        end = time.monotonic() + SILENCE_S
        until(lambda before=before, end=end: equal(counts(readers), before, "while open") or time.monotonic() > end, WAIT_S, "time passes")
        equal(writer.end(commits), 0, "the error of the end")
        await_count(readers, (3 if commits else 1) * len(EVERY))
    for reader in readers:
        equal(sorted(reader.values), sorted([b"0 plain", b"1 transactional", b"1 plain"] * len(EVERY)), type(reader).__name__)


def on_each_broker(shared, work):
    for shards in shard_counts(shared):
        with start(shared, shards) as broker, TransactionWire(broker.host_port) as wire, contextlib.ExitStack() as stack:
            work(broker, wire, stack)


class Blocks:
    """Measures how long each record stays above its partition's stable offset. The clock stops while the broker is down."""

    def __init__(self, topics):
        # (topic, partition) -> pairs of an end offset and the time at which that end was seen.
        self.waiting = {(topic, partition): collections.deque() for topic in topics for partition in EVERY}
        self.down_s = self.longest_s = 0

    def look(self, wire):
        for place, waiting in self.waiting.items():
            # A slow observer must not count as a block: the wait runs from one answer to a later question.
            asked = time.monotonic() - self.down_s
            stable, high = wire.ends(*place)
            waiting.append((high, time.monotonic() - self.down_s))
            while waiting and waiting[0][0] <= stable:
                waiting.popleft()
            self.longest_s = max(self.longest_s, asked - waiting[0][1] if waiting else 0)
            expect(self.longest_s <= TIMEOUT_S + GRACE_S, f"{place} is blocked at offset {stable} for {self.longest_s:.1f} s")
        return not any(self.waiting.values())


def kills(shared, kinds):
    """Each round leaves a stranger's transaction open, and kills the broker. Every second round kills a loop too.

    Apache Kafka's single node fails: a transaction whose timeout falls into a restart can hang.
    """
    seed = random.randrange(1 << 32)
    chance, outputs = random.Random(seed), [output_of(kind) for kind in kinds]
    with start(shared, shard_counts(shared)[-1]) as broker, contextlib.ExitStack() as stack:
        wire = stack.enter_context(TransactionWire(broker.host_port))
        source, blocks = Input(broker, wire), Blocks([wire.made(output, len(EVERY)) for output in outputs])
        processes = [stack.enter_context(loop(kind, broker, source.topic, TIMEOUT_S)) for kind in kinds]

        def tend():
            for process in processes:
                process.revive()
            return blocks.look(wire)

        def standing():
            done = {kind.name: (source.done(wire, kind), wire.describe_transaction(output_of(kind))) for kind in kinds}
            return f"of {source.count * len(EVERY)} inputs, these are done: {done}; the logs are {broker.data_dir}.*.log"

        def feeds(before):
            source.write(3)
            tend()
            return all(source.done(wire, kind) > count for kind, count in zip(kinds, before))

        for number in range(shared.rounds):
            before = [source.done(wire, kind) for kind in kinds]
            until(functools.partial(feeds, before), WAIT_S, lambda: f"each loop commits; {standing()}")
            stranger = RawWriter(wire, f"stranger-{number}", chance.random() < 0.5, TIMEOUT_S * 1000).started()
            stranger.write(chance.choice(outputs), EVERY, b"abandoned")
            source.write(20)
            # The kill should meet the loops at any step of a transaction.
            time.sleep(chance.uniform(0, 0.1))
            if number % 2:
                chance.choice(processes).kill()
            killed = time.monotonic()
            broker.kill()
            broker.start()
            wire.close()
            wire = stack.enter_context(TransactionWire(broker.host_port))
            for topic in (source.topic, *outputs):
                wire.settled(topic, len(EVERY))
            blocks.down_s += time.monotonic() - killed
            print(f"seed {seed}, kill {number + 1}: {source.count * len(EVERY)} inputs, blocked for at most {blocks.longest_s:.1f} s", flush=True)
        until(lambda: tend() and all(source.is_done(wire, kind) for kind in kinds), WAIT_S, lambda: f"the loops finish; {standing()}")
        for kind in kinds:
            source.check(wire, kind)


def cases(shared):
    """The cases, for run.py."""
    kinds = [Confluent] if shared.quick else [Confluent, Java, FranzGo]

    def case(name, title, needed, work, peer=True):
        def run():
            for kind in needed:
                if kind.name in shared.absent:
                    raise Skip(shared.absent[kind.name])
            work()

        # A second try could hide a lost or repeated record.
        return Case(f"kafka/{NAME}/{name}", NAME, "Apache Kafka has only Kafka's readers", title, run, ALONE, peer, retries=False)

    everywhere = "an AMQP queue and stream, MQTT, RocketMQ's leases and pulls, the CLI and HTTP"
    work = functools.partial(held_back, 3 if shared.quick else 100)
    title = f"{everywhere} wait at an open transaction, and skip 100 MB of aborted records"
    yield case("held back", title, [], functools.partial(on_each_broker, shared, work), peer=False)
    for kind in kinds:
        work = functools.partial(read_everywhere, kind)
        yield case(kind.name, f"{kind.name}: each output reaches each of those readers once", [kind], functools.partial(on_each_broker, shared, work))
    title = f"all three loops through kills of broker and loops: each output once; no partition blocked {GRACE_S} s past the timeout"
    yield case("kills", title, kinds, lambda: kills(shared, kinds), peer=False)
