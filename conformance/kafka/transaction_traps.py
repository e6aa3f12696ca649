# SPDX-License-Identifier: Apache-2.0
"""Mistakes that brokers and clients have made with transactions. Each case names the report that describes the mistake.

A delayed request is a request that the case sends late, from a copy of the writer as the writer was earlier.
"""

import struct
import time

from case import equal, expect, until
from compacted import COMPACTED_S_MAX, SOON
from group_wire import assignment, subscription
from records import Record, noise
from transaction_cases import EVERY, wire_case
from transaction_rules import NEW, OLD
from transaction_wire import (
    CONCURRENT, FENCED, ILLEGAL_GENERATION, INVALID_EPOCH, INVALID_STATE, UNKNOWN_MEMBER, UNSTABLE,
)
from wire import API_VERSIONS, DELETE_TOPICS, string

TOPIC = 2


def delayed_end(place, refusals):
    writer = place.writer()
    for commits in (True, False):
        writer.write(place.name, EVERY, b"first %d" % commits)
        delayed = writer.but()
        writer.wire = place.connect()
        equal(writer.end(commits), 0, "the error of the retry on a new connection")
        writer.write(place.name, EVERY, b"second %d" % commits)
        error = delayed.end_once(commits)[0]
        expect(error in refusals, f"the delayed EndTxn gets {error}")
        equal(writer.end(not commits), 0, "the error of the second transaction's end")
    place.shows(b"first 1", b"second 0")


@wire_case(only=NEW)
def a_delayed_end_leaves_the_next_transaction_alone(place):
    """KAFKA-17754."""
    delayed_end(place, (FENCED,))


@wire_case(only=OLD, peer=False)
def a_delayed_end_leaves_the_next_transaction_of_the_same_epoch_alone(place):
    """KAFKA-17754. Apache Kafka fails: the delayed request commits the second transaction."""
    delayed_end(place, (CONCURRENT,))


@wire_case(only=OLD)
def a_new_connection_ends_a_transaction_at_the_first_try(place):
    """KafkaJS never repeats EndTxn, not even after a retriable error."""
    writer = place.writer()
    for number, commits in enumerate((True, False, True)):
        writer.write(place.name, EVERY, b"%d" % number)
        wire = place.connect()
        wire.ask(API_VERSIONS, 0, b"")
        equal(writer.but(wire=wire).end_once(commits), [0], "the error of EndTxn")
    place.shows(b"0", b"2")


@wire_case(only=OLD, peer=False)
def a_delayed_connection_does_not_end_the_next_transaction(place):
    """A proxy has held up a connection whose first request is EndTxn. Apache Kafka commits half a transaction."""
    writer = place.writer()
    writer.write(place.name, EVERY, b"first")
    writer.commit()
    writer.write(place.name, EVERY, b"half")
    equal(writer.but(wire=place.connect()).end_once(True), [CONCURRENT], "the error of the delayed EndTxn")
    writer.abort()
    place.shows(b"first")


@wire_case()
def a_produce_that_is_delayed_past_its_abort_opens_nothing(place):
    """KIP-890's hanging transaction."""
    writer = place.writer()
    writer.write(place.name, EVERY, b"aborted")
    delayed = writer.but(wire=place.connect())
    writer.abort()
    place.shows()
    for partition in EVERY:
        error = delayed.produce(place.name, partition, [Record(value=b"delayed")])
        equal((error, delayed.offset), (INVALID_EPOCH if place.is_new else INVALID_STATE, -1), "the answer")
    place.plain(b"plain")
    place.shows(b"plain")


@wire_case(peer=False)
def a_delayed_offset_stays_out_of_the_next_transaction(place):
    """In the old protocol, Apache Kafka cannot tell the two transactions apart."""
    writer, group = place.writer(), place.name
    writer.stage(group, place.name, 5)
    delayed = writer.but()
    writer.wire = place.connect()
    writer.abort()
    writer.stage(group, place.name, 3)
    expect(delayed.commit_offset_once(group, place.name, 5) != 0, "the delayed offset is accepted")
    writer.commit()
    equal(place.wire.settled_offset(group, place.name), 3, "the offset")


@wire_case()
def transactions_that_follow_each_other_at_once_stay_apart(place):
    """A batch must not overtake the previous transaction's marker on the way to another shard."""
    writer = place.writer()
    for number in range(20):
        writer.write(place.name, EVERY, b"%d" % number)
        equal(writer.end(commits=number % 2 == 1), 0, "the error of the end")
    place.shows(*(b"%d" % number for number in range(1, 20, 2)))


@wire_case()
def a_zombies_abort_never_learns_the_successors_epoch(place):
    zombie = place.writer()
    zombie.write(place.name, EVERY, b"zombie")
    successor = place.writer()
    equal(zombie.init(), FENCED, "the error of the zombie's InitProducerId")
    for attempt in ("before", "after"):
        equal(zombie.end(commits=False), FENCED, f"the error of the zombie's abort {attempt} the successor's write")
        successor.write(place.name, EVERY, attempt.encode())
    successor.commit()
    place.shows(b"before", b"after")


@wire_case()
def an_open_transaction_at_offset_0_stays_hidden_in_segments(place):
    """Redpanda 3036."""
    writer = place.writer()
    writer.write(place.name, EVERY, b"open")
    place.plain(b"plain")
    place.spill()
    for partition in EVERY:
        fetched = place.wire.fetched(place.name, partition, 0)
        equal((fetched.stable, fetched.high, fetched.batches), (0, 2, []), "the stable offset, the end and the batches")
        equal(place.wire.offset_at(place.name, partition, 0, committed=True), -1, "the offset at time 0")
    writer.commit()
    place.shows(b"open", b"plain")


@wire_case(only=OLD)
def read_uncommitted_gets_aborted_records_and_no_list(place):
    """Redpanda 6630 and 18852: a client that gets the list hides those records."""
    writer = place.writer()
    writer.write(place.name, EVERY, b"aborted")
    writer.abort()
    place.shows()
    writer.write(place.name, EVERY, b"open")
    for partition in EVERY:
        fetched = place.wire.fetched(place.name, partition, 0, committed=False)
        equal((fetched.aborted or [], fetched.stable, fetched.high), ([], 2, 3), "the list, the stable offset and the end")
        equal(place.wire.values(place.name, partition, committed=False), [b"aborted", b"open"], "the values")


@wire_case(only=OLD)
def an_abort_is_listed_at_its_marker_and_after_a_trim(place):
    """platformatic/kafka 391."""
    writer = place.writer()
    for _ in range(3):
        writer.write(place.name, EVERY, b"aborted")
    place.plain(b"plain")
    for partition in EVERY:
        equal(place.wire.delete_records(place.name, partition, 1), (0, 1), "the answer to a trim into the open transaction")
        equal(place.wire.ends(place.name, partition), (1, 4), "the ends")
    writer.abort()
    place.wire.await_markers(place.name, len(EVERY))
    for partition in EVERY:
        equal(place.wire.delete_records(place.name, partition, 2), (0, 2), "the answer to a trim into the aborted transaction")
        equal(place.wire.values(place.name, partition, 2), [b"plain"], "the values")
        equal([entry[0] for entry in place.wire.fetched(place.name, partition, 4).aborted], [writer.producer_id], "the list at the marker")


@wire_case()
def no_fetch_from_any_offset_with_any_size_shows_an_aborted_record(place):
    """AutoMQ 754. Three writers overlap, and two spills cut through their transactions."""
    writers, partition = [place.writer(f".{number}") for number in range(3)], EVERY[-1]
    pending, wanted = [[], [], []], []
    for step in range(36):
        turn = step % 3
        writers[turn].write(place.name, [partition], b"%d" % step)
        pending[turn].append((writers[turn].offset, b"%d" % step))
        if step % 4 == 1 or step >= 33:
            commits = step % 8 == 1
            equal(writers[turn].end(commits), 0, "the error of the end")
            wanted += pending[turn] if commits else []
            pending[turn] = []
        if step in (11, 23):
            place.spill()
    place.wire.await_markers(place.name, len(EVERY))
    for offset in range(place.wire.ends(place.name, partition)[1]):
        for bytes_max in (1, 250, 1 << 20):
            seen = [(record.offset, record.value) for record in place.wire.records(place.name, partition, offset, bytes_max=bytes_max)]
            equal(seen, sorted(each for each in wanted if each[0] >= offset), f"from offset {offset} in fetches of {bytes_max} bytes")


@wire_case()
def a_commit_wakes_a_waiting_fetch_also_in_a_session(place):
    """Jepsen's report on Bufstream: nothing follows the commit."""
    writer = place.writer()
    writer.write(place.name, EVERY, b"value")
    waiting = []
    for partition in EVERY:
        alone, in_session = place.connect(), place.connect()
        in_session.post_fetch(place.name, partition, 0, session=(0, 0))
        session, fetched = in_session.collect_fetch()
        equal((session != 0, fetched.batches), (True, []), "whether a session began, and its first batches")
        in_session.post_fetch(None, partition, 0, wait_ms=60_000, session=(session, 1))
        alone.post_fetch(place.name, partition, 0, wait_ms=60_000)
        waiting += [alone, in_session]
    writer.commit()
    # A connection gives up after 30 s.
    equal([[record.value for record in wire.collect_fetch()[1].visible()] for wire in waiting], [[b"value"]] * 8, "the values")


def member_of(wire, topic):
    """Joins the topic's group, and does not wait for the new generation."""
    wire.patient(lambda: wire.describe_group(topic).error, "a description")
    wire.send_join(topic, protocols=(("range", subscription([topic])),), rebalance_ms=500)


@wire_case()
def a_rebalance_fences_late_offsets_and_makes_the_new_owner_wait(place):
    """KIP-447."""
    group, writer = place.name, place.writer()

    def take_over():
        wire = place.connect()
        member_of(wire, group)
        joined = wire.receive_join()
        equal(wire.sync(group, joined.generation, joined.member, {joined.member: assignment({group: [0]})})[0], 0, "the error of SyncGroup")
        return joined

    first = take_over()
    writer.stage(group, place.name, 5, generation=first.generation, member=first.member)
    second = take_over()
    equal(place.wire.stable_offset(group, place.name)[0], UNSTABLE, "the error for the new owner")
    equal(writer.commit_offset(group, place.name, 9, first.generation, first.member), UNKNOWN_MEMBER, "the error for the former member")
    equal(writer.commit_offset(group, place.name, 9, first.generation, second.member), ILLEGAL_GENERATION, "the error for the old generation")
    writer.commit()
    equal(place.wire.settled_offset(group, place.name), 5, "the offset")


@wire_case()
def a_transaction_ends_although_a_joined_topic_is_deleted(place):
    writer = place.writer()
    for commits in (True, False):
        doomed = place.wire.made(f"{place.name}.doomed", len(EVERY))
        place.wire.await_markers(doomed, len(EVERY))
        for topic in (doomed, place.name):
            writer.write(topic, EVERY, b"%d" % commits)
        writer.stage(place.name, doomed, 5)
        answer = place.wire.ask(DELETE_TOPICS, 1, struct.pack(">i", 1) + string(doomed) + struct.pack(">i", 30_000))
        equal(answer.piece[-2:], b"\0\0", "the error of DeleteTopics")
        until(lambda doomed=doomed: place.wire.metadata([doomed])[doomed][0] != 0, 30, "the topic is gone")
        equal(writer.end(commits), 0, "the error of the end")
        place.shows(b"1")
        writer.started()


@wire_case(own_broker=True, peer=False)
def outcomes_and_pending_offsets_survive_a_kill_and_the_timeout_still_ends_a_transaction(place):
    """Redpanda 6423, and Jepsen's report on Redpanda: the retry of a commit gets success, never 48.

    Apache Kafka's single node fails: the timeout falls into its restart, and the offset then stays pending.
    """
    committer, aborter, vanished = place.writer(), place.writer(".aborter"), place.writer(".vanished", timeout_ms=3000)
    committer.write(place.name, EVERY, b"committed")
    aborter.write(place.name, EVERY, b"aborted")
    unanswered = committer.but()
    committer.commit()
    aborter.abort()
    vanished.write(place.name, [EVERY[-1]], b"vanished")
    vanished.stage(place.name, place.name, 5)
    place.restart()
    unanswered.wire = place.connect()
    equal((unanswered.end(commits=True), unanswered.pair), (0, committer.pair), "the answer to the repeated commit")
    equal(place.wire.settled_offset(place.name, place.name, deadline_s=12), -1, "the offset")
    place.shows(b"committed")


@wire_case(only=NEW, long=True)
def a_record_behind_100_mb_of_aborted_records_arrives(place):
    """Jepsen's report on Bufstream."""
    writer, value = place.writer(timeout_ms=600_000), noise(1_000_000)
    for _ in range(100):
        writer.write(place.name, [0], value)
    writer.abort()
    place.plain(b"plain")
    place.wire.await_markers(place.name)
    equal(place.wire.values(place.name, bytes_max=1000), [b"plain"], "the values")


@wire_case(long=True)
def compaction_keeps_exactly_the_committed_values(place):
    """Redpanda 16295 and 13609. The log always ends in a marker, and `records` fails unless a reader reaches the end."""
    topic, partition, writer = place.name, EVERY[-1], place.writer()
    equal(place.wire.alter_configs(TOPIC, topic, SOON), 0, "the error of the settings")

    def transaction(commits, **values):
        for key, value in values.items():
            writer.write(topic, [partition], value, key=key.encode())
        equal(writer.end(commits), 0, "the error of the end")
        place.wire.await_markers(topic, len(EVERY))

    def stored(committed):
        return [(record.key, record.value) for record in place.wire.records(topic, partition, committed=committed) if record.key != b"poke"]

    def is_compacted():
        # Apache Kafka compacts only closed segments, and closes a segment only at a write.
        transaction(True, poke=b"")
        time.sleep(0.2)
        table = {key: value for key, value in dict(stored(committed=True)).items() if value is not None}
        equal(table, dict(wanted), "the table that a reader builds")
        return stored(committed=False) == wanted

    for number in range(3):
        wanted = [(b"kept", b"%d" % number)]
        transaction(False, kept=b"aborted before", never=b"aborted")
        transaction(True, kept=b"%d" % number, deleted=b"committed")
        transaction(False, kept=b"aborted after")
        transaction(False, kept=None)
        place.plain(None, key=b"deleted")
        until(is_compacted, COMPACTED_S_MAX, lambda: f"only {wanted} is left of {stored(committed=False)}")
