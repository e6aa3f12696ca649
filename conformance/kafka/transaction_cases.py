# SPDX-License-Identifier: Apache-2.0
"""Runs each raw-wire case of transactions in both protocols, on one shard and on four.

Owns: the list of those cases, their brokers, and their topics.
Must not know: what a case sends.

A case's topic has four partitions, so on several shards a transaction joins partitions near and far from its writer.
"""

import contextlib
import functools
import itertools
from typing import Callable, NamedTuple

import cluster
from broker import Broker
from case import Case, equal, expect
from records import Record, noise
from transaction_wire import RawWriter, TransactionWire
from wire import batch

EVERY = range(4)
PROTOCOLS = {"old protocol": False, "KIP-890": True}
# The smallest tail, so that a few megabytes move older records into segments.
TAIL_MIB = 4
NUMBERS = itertools.count(1)


class WireCase(NamedTuple):
    run: Callable
    # Keys of `PROTOCOLS`.
    protocols: tuple
    # The case restarts its broker.
    own_broker: bool
    # Only `nightly` runs the case.
    long: bool
    # The case is too slow for a second run on four shards.
    runs_once: bool
    # Apache Kafka gives the same answers.
    peer: bool


ALL = []


def wire_case(only=None, own_broker=False, long=False, runs_once=False, peer=True):
    return lambda run: ALL.append(WireCase(run, (only,) if only else tuple(PROTOCOLS), own_broker, long, runs_once, peer))


@functools.cache
def filler():
    return batch([Record(value=noise(1 << 19))])


class Place(contextlib.ExitStack):
    """The context of a case. `name` is its topic, its group and its first transactional id."""

    def __init__(self, broker, name, is_new):
        super().__init__()
        self.broker, self.name, self.is_new = broker, name, is_new
        self.is_polylog = isinstance(broker, Broker)
        self.wire = self.connect()
        self.wire.made(name, len(EVERY))

    def connect(self):
        return self.enter_context(TransactionWire(self.broker.host_port))

    def writer(self, suffix="", **settings):
        """A started writer on a connection of its own."""
        return RawWriter(self.connect(), self.name + suffix, self.is_new, **settings).started()

    def plain(self, value, key=None):
        for partition in EVERY:
            self.wire.produce(self.name, batch([Record(key, value)]), partition)

    def shows(self, *values):
        """Waits for the markers. Then each partition must hold exactly these committed values."""
        self.wire.await_markers(self.name, len(EVERY))
        self.shows_now(*values)

    def shows_now(self, *values):
        for partition in EVERY:
            equal(self.wire.values(self.name, partition), list(values), f"the committed values of partition {partition}")

    def spill(self):
        """Writes twice the tail to another topic on the same shards."""
        other = self.wire.made(f"{self.name}.{next(NUMBERS)}", len(EVERY))
        for partition in list(EVERY) * TAIL_MIB:
            self.wire.produce(other, filler(), partition)

    def restart(self):
        self.broker.kill()
        self.broker.start()
        self.wire = self.connect()
        self.wire.settled(self.name, len(EVERY))


def shard_counts(shared):
    """None stands for the only form of Apache Kafka, or of a cluster."""
    return (1, 4) if shared.kind is Broker and not cluster.IS_ON else (None,)


def start(shared, shards):
    if shared.kind is not Broker:
        return shared.fresh()
    return shared.fresh({"memory.tail_bytes_max": f"{TAIL_MIB}MiB", **({"shards": shards} if shards else {})})


def run_case(shared, case, shards, is_new):
    with contextlib.ExitStack() as stack:
        if case.own_broker:
            broker = stack.enter_context(start(shared, shards))
        else:
            broker = shared.kept(("transactions", shards), lambda: start(shared, shards))
        case.run(stack.enter_context(Place(broker, f"transactions.{next(NUMBERS)}", is_new)))
        expect(broker.alive(), lambda: f"the broker ended:\n{broker.log()}")


def cases(shared):
    """The cases, for run.py. A case runs on each number of shards in turn."""
    for case in ALL:
        for protocol in case.protocols if not (case.long and shared.quick) else ():

            def run(case=case, is_new=PROTOCOLS[protocol]):
                for shards in shard_counts(shared)[: 1 if case.runs_once else None]:
                    try:
                        run_case(shared, case, shards, is_new)
                    except AssertionError as failed:
                        raise AssertionError(f"{shards} shards: {failed}" if shards else failed) from failed

            name = f"kafka/transactions/{case.run.__name__}/{protocol}"
            yield Case(name, "", "", "", run, lane="transactions", peer=case.peer)
