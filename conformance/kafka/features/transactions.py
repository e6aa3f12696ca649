# SPDX-License-Identifier: Apache-2.0
"""Transactions with each client's default settings. A raw connection checks what each step has left in the log."""

from contextlib import closing

from case import Refused, equal, expect, until
from features.listing import feature
from records import Record
from transaction_wire import UNSTABLE, RawWriter, TransactionWire
from wire import batch

TIMEOUT_MS = 2000
# A reader that would return an open record gets this long to do so.
SILENCE_S = 0.3


def values(records):
    return [record.value for record in records]


def is_refused(call):
    """The clients disagree about the error of a fenced producer, so any error counts."""
    try:
        call()
    except Refused:
        return True
    return False


def transaction(writer, topic, value, commits):
    writer.begin()
    writer.write(topic, 0, value)
    writer.end(commits)


@feature("read_committed hides open and aborted records of two producers; read_uncommitted shows those records")
def isolation_levels(place):
    topic = place.wire.made(place.topic)
    with TransactionWire(place.broker.host_port) as wire:
        first, second = RawWriter(wire, f"{topic}.1", is_new=False).started(), RawWriter(wire, f"{topic}.2", is_new=True).started()
        first.write(topic, [0], b"aborted")
        second.write(topic, [0], b"committed")
        wire.produce(topic, batch([Record(value=b"plain")]))
        second.commit()
        with closing(place.client.reader(topic, 0, ("earliest",), isolation="read_committed")) as reader:
            equal(values(place.client.read(topic, 0, ("earliest",), 3)), [b"aborted", b"committed", b"plain"], "read_uncommitted")
            equal(reader.take(1, SILENCE_S), [], "read_committed behind an open transaction")
            first.abort()
            first.write(topic, [0], b"last")
            first.commit()
            equal(values(reader.take(3, 20)), [b"committed", b"plain", b"last"], "read_committed")


@feature("transactions over four partitions: commit, abort, commit")
def transaction_ends(place):
    topic = place.wire.made(place.topic, 4)
    with closing(place.client.writer(topic)) as writer, TransactionWire(place.broker.host_port) as wire:
        for value, commits in ((b"first", True), (b"aborted", False), (b"last", True)):
            writer.begin()
            for partition in range(4):
                writer.write(topic, partition, value)
                expect(value not in wire.values(topic, partition), "an open record is visible")
            writer.end(commits)
        wire.await_markers(topic, 4)
        for partition in range(4):
            equal(wire.values(topic, partition), [b"first", b"last"], f"partition {partition}")
            equal(wire.ends(topic, partition), (6, 6), "the end after three records and three markers")


@feature("a second producer with the same transactional id aborts the first one's transaction, and fences the first")
def transaction_fencing(place):
    topic = place.wire.made(place.topic)
    with closing(place.client.writer(topic)) as zombie, TransactionWire(place.broker.host_port) as wire:
        zombie.begin()
        zombie.write(topic, 0, b"zombie")
        with closing(place.client.writer(topic)) as successor:
            successor.begin()
            successor.write(topic, 0, b"successor")
            expect(is_refused(lambda: zombie.end(commits=True)), "the zombie has committed")
            successor.end(commits=True)
        wire.await_markers(topic)
        equal(wire.values(topic), [b"successor"], "committed records")


@feature("a transaction that outlasts its timeout is aborted, and cannot commit")
def transaction_timeout(place):
    topic = place.wire.made(place.topic)
    with closing(place.client.writer(topic, TIMEOUT_MS)) as writer, TransactionWire(place.broker.host_port) as wire:
        writer.begin()
        writer.write(topic, 0, b"late")
        wire.produce(topic, batch([Record(value=b"plain")]))
        wire.await_markers(topic, deadline_s=TIMEOUT_MS / 1000 + 10)
        expect(is_refused(lambda: writer.end(commits=True)), "the late transaction has committed")
        equal(wire.values(topic), [b"plain"], "committed records")


@feature("a group's offset in a transaction counts only after the commit")
def transaction_offsets(place):
    topic = group = place.wire.made(place.topic)
    with closing(place.client.writer(topic)) as writer, TransactionWire(place.broker.host_port) as wire:
        for offset, commits, before, after in ((5, True, -1, 5), (7, False, 5, 5), (9, True, 5, 9)):
            writer.begin()
            writer.write(topic, 0, b"output")
            writer.stage(group, topic, 0, offset)
            equal(wire.committed(group, topic, [0]), {0: before}, "the offset during the transaction")
            if place.client.stages_at_once:
                equal(wire.stable_offset(group, topic)[0], UNSTABLE, "the error for a consumer that requires stable offsets")
            writer.end(commits)
            equal(wire.settled_offset(group, topic), after, "the offset after the transaction")


@feature("an open transaction survives kill -9 of the broker, and then commits", own_broker=True)
def transaction_restart(place):
    topic = place.wire.made(place.topic)
    # Apache Kafka's restart can outlast the default timeout.
    with closing(place.client.writer(topic, timeout_ms=600_000)) as writer:
        transaction(writer, topic, b"aborted", commits=False)
        writer.begin()
        writer.write(topic, 0, b"before")
        place.broker.kill()
        place.broker.start()
        with TransactionWire(place.broker.host_port) as wire:
            wire.settled(topic)
            until(lambda: wire.ends(topic) == (2, 3), 30, "the transaction is open again")
            writer.write(topic, 0, b"after")
            writer.end(commits=True)
            wire.await_markers(topic)
            equal(wire.values(topic), [b"before", b"after"], "committed records")
