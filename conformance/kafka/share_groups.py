# SPDX-License-Identifier: Apache-2.0
"""Share groups (KIP-932) with the share consumers of Java, confluent-kafka and franz-go.

Each consumer is a process that exchanges one JSON object per line. Every record has another value.

    join    group, topic, is_explicit, records_max (0, or the limit in record-limit mode)
    poll    deadline_ms -> records: [[value, delivery count]], from the first poll that returns any
    settle  verdicts: {value: accept, release, reject or renew}; waits for the broker's answer
    leave
"""

import contextlib
import itertools
import os
import sys
import time

import confluent_kafka
from case import Case, Skip, equal, expect, refused_with, until
from clients.confluent import Confluent
from clients.line_program import FranzGo, Java
from program import Program
from records import Record
from share_wire import ShareWire
from wire import batch

DEADLINE_S = 40
# Long enough for a fetch to return, and shorter than every lock.
QUIET_S = 0.7
INVALID_RECORD_STATE = 121
ALL = []


def share_case(title, *, cannot=(), peer=True, own_broker=False, quick=()):
    """`quick` names the clients with which a run of all tests includes the case."""

    def keep(run):
        ALL.append((title, run, cannot, peer, own_broker, quick))
        return run

    return keep


class Sharer(Program):
    def poll(self, deadline_s=DEADLINE_S):
        """{value: delivery count}."""
        records = self.ask("poll", deadline_s + 30, deadline_ms=int(deadline_s * 1000))["records"]
        equal(len(dict(records)), len(records), "distinct records in a poll")
        return dict(records)

    def settle(self, verdicts):
        self.ask("settle", verdicts=verdicts)

    def take(self, count, verdict="accept"):
        """Polls and settles until `count` deliveries have come, and returns them in order."""
        taken = []
        while len(taken) < count:
            records = self.poll()
            expect(records, lambda: f"only {len(taken)} of {count} records came: {taken[-20:]}")
            self.settle({value: verdict for value in records} if verdict else {})
            taken += records.items()
        return taken


class Place:
    """The context of a case. The group and the topic have the same name."""

    def __init__(self, stack, broker, command, name):
        self.stack, self.broker, self.command, self.name = stack, broker, command, name
        self.wire = stack.enter_context(ShareWire(broker.host_port))

    def make(self, partitions=1, **configs):
        self.wire.made(self.name, partitions)
        self.wire.configure(self.name, share_auto_offset_reset="earliest", **configs)

    def join(self, is_explicit=True, records_max=0):
        sharer = Sharer([*self.command, self.broker.address], "the share consumer")
        self.stack.callback(sharer.kill)
        sharer.ask("join", group=self.name, topic=self.name, is_explicit=is_explicit, records_max=records_max)
        return sharer

    def write(self, values, partition=0, key=lambda value: value):
        """Writes one batch."""
        self.wire.produce(self.name, batch([Record(key(value).encode(), value.encode()) for value in values]), partition)

    def producer(self, **settings):
        return confluent_kafka.Producer({"bootstrap.servers": self.broker.address, "linger.ms": 50, **settings})

    def await_lag(self, lag, sharer=None):
        """A group passes markers and gaps only while a member polls."""

        def has_lag():
            if sharer:
                equal(sharer.poll(0.1), {}, "further records")
            lags = [each for _, each in self.wire.share_offsets(self.name)]
            return lags and min(lags) >= 0 and sum(lags) == lag

        until(has_lag, DEADLINE_S, lambda: f"the lag is {lag}, and not {self.wire.share_offsets(self.name)}")


def once(values):
    return sorted((value, 1) for value in values)


def numbers(start, end):
    return [f"{number:04}" for number in range(start, end)]


@share_case("default settings: a new group starts at the end, and each later record comes once", quick=("confluent-kafka", "franz-go", "java"))
def defaults(place):
    place.wire.made(place.name, 3)
    place.write(["before"])
    sharer = place.join(is_explicit=False)
    # A record shows that the group has started.
    for attempt in itertools.count():
        for partition in range(3):
            place.write([f"probe {attempt} {partition}"], partition)
        if records := sharer.poll(0.5):
            break
        expect(attempt < 2 * DEADLINE_S, "no record came")
    while records:
        expect("before" not in records, "a record from before the group came")
        records = sharer.poll(QUIET_S)
    for partition in range(3):
        place.write(numbers(100 * partition, 100 * partition + 100), partition)
    taken = []
    while len(taken) < 300:
        records = sharer.poll()
        expect(records, f"only {len(taken)} records came")
        # On a busy machine, the first delivery of a probe can come after the quiet time above.
        taken += [(value, count) for value, count in records.items() if not (value.startswith("probe") and count == 1)]
    equal(sorted(taken), once(numbers(0, 300)), "records")
    equal(sharer.poll(QUIET_S), {}, "further records")
    sharer.ask("leave")
    place.await_lag(0)


@share_case("accept, release and reject; the delivery limit", quick=("confluent-kafka", "franz-go"))
def verdicts(place):
    place.make(share_delivery_count_limit=3)
    place.write(["accepted", "released", "rejected"])
    sharer = place.join()
    equal(sharer.poll(), {"accepted": 1, "released": 1, "rejected": 1}, "the first poll")
    sharer.settle({"accepted": "accept", "released": "release", "rejected": "reject"})
    equal(sharer.take(2, "release"), [("released", 2), ("released", 3)], "redeliveries")
    place.await_lag(0, sharer)


@share_case("two members share one partition; the records of a killed member return at once", quick=("confluent-kafka",))
def two_members(place):
    place.make(share_record_lock_duration_ms=60_000)
    place.write(["first"])
    holder = place.join()
    equal(holder.poll(), {"first": 1}, "the first member's records")
    other = place.join()
    # The first member may have a fetch waiting, which takes one more batch.
    for value in numbers(0, 2):
        place.write([value])
        if records := other.poll(15):
            break
    expect(records and "first" not in records, f"the second member got {records}")
    other.settle(dict.fromkeys(records, "accept"))
    holder.kill()
    expect(("first", 2) in other.take(1), "the killed member's record did not return")


@share_case("a member that leaves returns its unacknowledged records")
def leaving(place):
    place.make(share_record_lock_duration_ms=60_000)
    place.write(["done", "open"])
    first = place.join()
    equal(first.poll(), {"done": 1, "open": 1}, "records")
    first.settle({"done": "accept"})
    first.ask("leave")
    equal(place.join().take(1), [("open", 2)], "the next member's records")
    place.await_lag(0)


@share_case("a lock runs out, another member takes the record, and the late acknowledgement gets 121")
def expiry(place):
    place.make(share_record_lock_duration_ms=2_000)
    place.write(["slow"])
    slow, other = place.join(), place.join()
    first = until(lambda: next((sharer for sharer in (slow, other) if sharer.poll(0.2)), None), DEADLINE_S, "a member has the record")
    second = other if first is slow else slow
    # A member that fetches ahead may take the record itself once more.
    expect(second.poll().get("slow", 0) >= 2, "no second delivery came")
    refused_with(INVALID_RECORD_STATE, lambda: first.settle({"slow": "accept"}), "the late acknowledgement")


@share_case("renewals keep a record for several lock durations", cannot=("confluent-kafka",))
def renewal(place):
    place.make(share_record_lock_duration_ms=2_000)
    place.write(["long"])
    sharer = place.join()
    equal(sharer.poll(), {"long": 1}, "records")
    for _ in range(6):
        # The pause is the work that outlasts the lock.
        time.sleep(0.8)
        sharer.settle({"long": "renew"})
        # Java returns a renewed record from the next poll. franz-go would accept that record.
        if "Sharer" in place.command:
            equal(sharer.poll(), {"long": 1}, "the renewed record")
    sharer.settle({"long": "accept"})
    place.await_lag(0, sharer)


@share_case("record-limit mode splits batches of every compression", cannot=("confluent-kafka",), quick=("franz-go",))
def record_limit(place):
    place.make()
    for number, codec in enumerate(["none", "gzip", "snappy", "lz4", "zstd"]):
        producer = place.producer(**{"compression.type": codec})
        for value in numbers(20 * number, 20 * number + 20):
            producer.produce(place.name, value + "." * 100)
        equal(producer.flush(DEADLINE_S), 0, "unsent records")
    sharer, taken = place.join(records_max=7), []
    while len(taken) < 100:
        some = sharer.take(1)
        expect(len(some) <= 7, f"a poll returned {len(some)} records")
        taken += some
    equal(sorted((value[:4], count) for value, count in taken), once(numbers(0, 100)), "records")
    place.await_lag(0, sharer)


@share_case("a poison record exhausts no other record of its batch")
def poison(place):
    place.make()
    place.write(numbers(0, 8))
    sharer, accepted = place.join(), set()
    while len(accepted) < 7:
        records = sharer.poll()
        expect(records, lambda: f"only {sorted(accepted)} were accepted")
        sharer.settle(dict.fromkeys(records, "release" if "0003" in records else "accept"))
        accepted |= set() if "0003" in records else set(records)


# A running franz-go member does not follow the new topic, with Apache Kafka either.
@share_case("a topic is deleted and created again under a member", cannot=("franz-go",))
def recreated(place):
    place.make()
    place.write(["old"])
    sharer = place.join()
    equal(sharer.take(1), [("old", 1)], "records")
    with contextlib.closing(Confluent(place.broker.address)) as client:
        client.delete_topic(place.name)
    until(lambda: place.wire.create_topic(place.name) == 0, DEADLINE_S, "the topic can be created again")
    place.wire.settled(place.name)
    place.write(["new"])
    equal(sharer.take(1), [("new", 1)], "records of the new topic")


@share_case("acknowledgements and delivery counts survive kill -9", own_broker=True, quick=("confluent-kafka",))
def restart(place):
    place.make()
    place.write(["accepted", "released"])
    sharer = place.join()
    equal(sharer.poll(), {"accepted": 1, "released": 1}, "records")
    sharer.settle({"accepted": "accept"})
    # A release would let the member take the record again, which only its lock's end could undo after the kill.
    sharer.ask("leave")
    place.await_lag(1)
    place.broker.kill()
    place.broker.start()
    place.wire = place.stack.enter_context(ShareWire(place.broker.host_port))
    sharer = place.join()
    equal(sharer.take(1), [("released", 2)], "records after the restart")
    place.await_lag(0, sharer)


@share_case("a member goes on through kill -9", own_broker=True)
def riding(place):
    place.make(share_record_lock_duration_ms=5_000)
    place.write(["before"])
    sharer = place.join()
    equal(sharer.take(1), [("before", 1)], "records")
    place.broker.kill()
    place.broker.start()
    place.wire = place.stack.enter_context(ShareWire(place.broker.host_port))
    place.wire.settled(place.name)
    place.write(["after"])
    equal(list(sharer.poll()), ["after"], "records after the restart")


def write_transactions(place):
    """Commits `0000`, aborts `0001`, commits `0002`, and leaves `0003` open. Returns the producer."""
    producer = place.producer(**{"transactional.id": place.name})
    producer.init_transactions(DEADLINE_S)
    for value, end in zip(numbers(0, 4), [producer.commit_transaction, producer.abort_transaction, producer.commit_transaction, None]):
        producer.begin_transaction()
        producer.produce(place.name, value)
        equal(producer.flush(DEADLINE_S), 0, "unsent records")
        if end:
            end(DEADLINE_S)
    return producer


@share_case("read_committed: no open or aborted record, and the lag reaches 0", quick=("confluent-kafka",))
def committed(place):
    place.make(share_isolation_level="read_committed")
    producer, sharer = write_transactions(place), place.join()
    equal(sorted(sharer.take(2)), once(["0000", "0002"]), "records")
    equal(sharer.poll(QUIET_S), {}, "records of the open transaction")
    producer.commit_transaction(DEADLINE_S)
    equal(sharer.take(1), [("0003", 1)], "records after the commit")
    place.await_lag(0, sharer)


@share_case("a change to read_committed is in force once it is confirmed", quick=("confluent-kafka",))
def changed_isolation(place):
    place.make()
    sharer = place.join()
    producer = write_transactions(place)
    equal(sorted(sharer.take(4)), once(numbers(0, 4)), "records")
    producer.commit_transaction(DEADLINE_S)
    place.wire.configure(place.name, share_isolation_level="read_committed")
    for value, end in (("aborted", producer.abort_transaction), ("committed", producer.commit_transaction)):
        producer.begin_transaction()
        producer.produce(place.name, value)
        equal(producer.flush(DEADLINE_S), 0, "unsent records")
        end(DEADLINE_S)
    equal(sharer.take(1), [("committed", 1)], "records after the change")


@share_case("read_uncommitted, the default: every record, and the lag reaches 0")
def uncommitted(place):
    place.make()
    producer, sharer = write_transactions(place), place.join()
    equal(sorted(sharer.take(4)), once(numbers(0, 4)), "records")
    producer.abort_transaction(DEADLINE_S)
    place.await_lag(0, sharer)


@share_case("a compacted topic: the last value of each key, and the lag reaches 0")
def compacted(place):
    place.make()
    settings = {"cleanup.policy": "compact", "segment.ms": "100", "max.compaction.lag.ms": "100", "min.cleanable.dirty.ratio": "0"}
    equal(place.wire.alter_configs(2, place.name, settings), 0, "the topic's settings")
    place.write(numbers(0, 10), key=lambda value: str(int(value) % 5) if value < "0008" else value)
    rolls = itertools.count()

    def is_compacted():
        place.write([f"roll {next(rolls)}"], key=lambda _: "roll")
        return b"0000" not in place.wire.fetch_all(place.name)

    until(is_compacted, 60, "the topic is compacted")
    sharer, last, taken = place.join(), f"roll {next(rolls) - 1}", {}
    while last not in taken:
        taken.update(sharer.take(1))
    equal(sorted(value for value in taken if "roll" not in value), numbers(3, 10), "values")
    place.await_lag(0, sharer)


@share_case("only Polylog: a dead-letter topic, order by key and a retry delay", peer=False, quick=("confluent-kafka",))
def extras(place):
    dead = place.wire.made(place.name + ".dead")
    place.make(errors_deadletterqueue_topic_name=dead, share_order="key", share_retry_delay_ms=500, share_delivery_count_limit=2)
    place.write(["a1", "a2", "b1"], key=lambda value: value[0])
    sharer = place.join()
    equal(sharer.poll(), {"a1": 1, "b1": 1}, "the first record of each key")
    released_s = time.monotonic()
    sharer.settle({"a1": "release", "b1": "reject"})
    equal(sharer.take(1, "release"), [("a1", 2)], "the retry")
    expect(time.monotonic() - released_s >= 0.5, "the retry came before its delay had ended")
    equal(sharer.take(1), [("a2", 1)], "the key's next record")
    until(lambda: place.wire.list_offset(dead, -1) == 2, DEADLINE_S, "two dead letters")
    letters = place.wire.fetch_all(dead)
    expect(0 < letters.find(b"b1") < letters.find(b"a1") and b"__dlq.errors.offset" in letters, f"the dead letters: {letters}")


def commands(shared):
    """Each client with the name of its installed program, and the command of its share consumer."""
    here = os.path.dirname(os.path.abspath(__file__))
    yield Confluent, None, [sys.executable, os.path.join(here, "share_program.py")]
    yield FranzGo, "franz-go-sharer", [shared.programs.get("franz-go-sharer")]
    yield Java, "java", [*(Java.command or [""])[:-1], "Sharer"]


def cases(shared):
    """The cases, for run.py."""
    tries = itertools.count(1)
    for (kind, program, command), (title, run, cannot, peer, own_broker, quick) in itertools.product(commands(shared), ALL):
        missing = shared.absent.get(program) or shared.absent.get(kind.name)

        def one(command=command, run=run, own_broker=own_broker, missing=missing):
            if missing:
                raise Skip(missing)
            with contextlib.ExitStack() as stack:
                broker = stack.enter_context(shared.fresh()) if own_broker else shared.broker()
                run(Place(stack, broker, command, f"share.{run.__name__}.{next(tries)}"))
                expect(broker.alive(), lambda: f"the broker ended:\n{broker.log()}")

        if kind.name not in cannot and (kind.name in quick or not shared.quick):
            name, version = f"kafka/{kind.name}/share_{run.__name__}", "" if missing else kind.version
            yield Case(name, kind.name, version, f"share_{run.__name__}", one, peer=peer)


def titles():
    return [(f"share_{run.__name__}", f"share groups: {title}") for title, run, *_ in ALL]
