# SPDX-License-Identifier: Apache-2.0
"""The answer to each request of a transaction: in order, repeated, out of order, and with a wrong id or epoch.

Apache Kafka defines each code. A refused request must leave the writer, the logs and the offsets as they were.
"""

import struct

from case import equal, expect, refused_with, until
from records import Record
from transaction_cases import EVERY, wire_case
from transaction_wire import (
    ABORT_KEY, COMMIT_KEY, CONTROL, FENCED, INIT_PRODUCER_ID, INVALID_EPOCH, INVALID_MAPPING, INVALID_RECORD, INVALID_REQUEST,
    INVALID_STATE, INVALID_TIMEOUT, NAME_NOT_FOUND, OUT_OF_ORDER, TRANSACTIONAL, UNKNOWN_TOPIC, UNSTABLE, RawWriter, batches, retried,
)
from wire import batch

OLD, NEW = "old protocol", "KIP-890"
ONE = [Record(value=b"refused")]
# The last epoch that a producer gets. The next epoch is only for markers.
EPOCH_MAX = 32_766
MESSAGE_TOO_LARGE, NAME_REFUSED = 10, 53


@wire_case(only=OLD)
def a_name_starts_at_epoch_0_and_each_start_raises_the_epoch(place):
    first, second, other = place.writer(), place.writer(), place.writer(".other")
    equal((first.epoch, second.pair, other.epoch), (0, (first.producer_id, 1), 0), "the epochs")
    expect(other.producer_id != first.producer_id, "two names share a producer id")


@wire_case(only=OLD)
def a_producer_raises_its_own_epoch_and_may_repeat_that_request(place):
    """KIP-360."""
    writer = place.writer()
    repeated, older = writer.but(), writer.but()
    equal((writer.init(), writer.epoch), (0, 1), "the error and the epoch")
    equal((repeated.init(), repeated.pair), (0, writer.pair), "the answer to the repeated request")
    equal((writer.init(), writer.epoch), (0, 2), "the error and the next epoch")
    equal((older.init(), older.init(version=3)), (FENCED, INVALID_EPOCH), "the errors for an older epoch")


@wire_case()
def a_producer_that_timed_out_starts_again_with_its_old_epoch(place):
    writer = place.writer(timeout_ms=2000)
    writer.write(place.name, [0], b"late")
    place.shows()
    equal(writer.produce(place.name, 0, ONE), INVALID_EPOCH, "the error of a late Produce")
    expect(writer.but().end(commits=True) in (FENCED, INVALID_EPOCH, INVALID_STATE), "the late commit is not refused")
    epoch, writer.timeout_ms = writer.epoch, 60_000
    equal(writer.init(), 0, "the error of InitProducerId with the old epoch")
    expect(writer.epoch > epoch, "the epoch has not risen")
    writer.write(place.name, EVERY, b"again")
    writer.commit()
    place.shows(b"again")


@wire_case(only=OLD)
def an_empty_name_and_a_timeout_out_of_range_are_refused(place):
    for name, timeout_ms, error in (("", 1000, INVALID_REQUEST), *((place.name, each, INVALID_TIMEOUT) for each in (0, -1, 2**31 - 1))):
        equal(RawWriter(place.wire, name, False, timeout_ms).init(), error, f"the error for {name!r} and {timeout_ms} ms")
    for half in ({"producer_id": 5}, {"epoch": 5}):
        equal(RawWriter(place.wire, place.name, False).but(**half).init(), INVALID_REQUEST, f"the error for only {half}")
    equal(place.wire.describe_transaction(place.name)[0], NAME_NOT_FOUND, "the error of DescribeTransactions")


@wire_case(only=OLD)
def versions_before_error_90_answer_47(place):
    zombie = place.writer()
    place.writer()
    for version, error in ((1, INVALID_EPOCH), (2, FENCED)):
        errors = zombie.join(place.name, [0], version), zombie.join_group(place.name, version), zombie.end(True, version)
        equal(errors, (error,) * 3, f"the errors in version {version}")


@wire_case(only=OLD)
def nothing_is_written_or_ended_without_a_join(place):
    writer = place.writer()
    equal((writer.end(commits=True), writer.end(commits=False)), (INVALID_STATE,) * 2, "the errors of EndTxn")
    for partition in EVERY:
        equal((writer.produce(place.name, partition, ONE), writer.offset), (INVALID_STATE, -1), "the answer to Produce")
    equal(writer.commit_offset(place.name, place.name, 1), INVALID_STATE, "the error of TxnOffsetCommit")
    equal(writer.join(place.name, [0, len(EVERY)]), UNKNOWN_TOPIC, "the error of a join with an unknown partition")
    equal(writer.produce(place.name, 0, ONE), INVALID_STATE, "the error of Produce after that join")
    equal([place.wire.ends(place.name, partition) for partition in EVERY], [(0, 0)] * len(EVERY), "the ends")


@wire_case()
def a_repeated_end_succeeds_only_with_the_same_outcome(place):
    writer = place.writer()
    for commits in (True, False):
        writer.write(place.name, EVERY, b"%d" % commits)
        before = writer.but()
        equal((writer.end(commits), writer.epoch), (0, before.epoch + place.is_new), "the error and the epoch")
        equal(before.but().end(not commits), INVALID_STATE, "the error of the other outcome")
        equal((before.end(commits), before.pair), (0, writer.pair), "the answer to the repeated request")
    place.shows(b"1")
    equal(place.wire.ends(place.name), (4, 4), "the ends after two records and two markers")


@wire_case(only=NEW)
def without_a_transaction_an_abort_raises_the_epoch_and_a_commit_fails(place):
    writer = place.writer()
    for epoch in (1, 2):
        equal(writer.end(commits=True), INVALID_STATE, "the error of a commit")
        equal((writer.end(commits=False), writer.epoch), (0, epoch), "the error and the epoch after an abort")


@wire_case(only=NEW, long=True, runs_once=True)
def the_last_epoch_yields_a_new_producer_id_also_to_a_repeated_commit(place):
    """FLINK-40689."""
    writer = place.writer()
    for first in range(1, EPOCH_MAX, 500):
        epochs = range(first, min(first + 500, EPOCH_MAX))
        for _ in epochs:
            writer.wire.post(INIT_PRODUCER_ID, 1, "si", (place.name, 60_000))
        equal([writer.wire.collect(INIT_PRODUCER_ID, 1, "ihqh")[3] for _ in epochs], list(epochs), "the epochs")
    # In a cluster, each new epoch waits for the bucket. On a busy machine the loop can therefore outlast the ten minutes
    # after which the broker, like Apache Kafka, closes the idle first connection.
    place.wire = place.connect()
    writer = place.writer()
    equal(writer.epoch, EPOCH_MAX, "the epoch")
    writer.write(place.name, EVERY, b"last epoch")
    before = writer.but()
    writer.commit()
    expect(writer.epoch == 0 and writer.producer_id != before.producer_id, f"{writer.pair} follows {before.pair}")
    equal((before.end(commits=True), before.pair), (0, writer.pair), "the answer to the repeated commit")
    writer.write(place.name, EVERY, b"new id")
    writer.commit()
    place.shows(b"last epoch", b"new id")
    epochs = [each.epoch for each in batches(place.wire.fetch_all(place.name))]
    equal(epochs, [EPOCH_MAX, EPOCH_MAX + 1, 0, 1], "the batches' epochs")


@wire_case()
def sequences_start_at_0_in_each_epoch_and_a_repeated_batch_is_stored_once(place):
    writer = place.writer()
    for value in (b"first", b"second"):
        repeated = writer.but()
        writer.write(place.name, EVERY, value)
        equal((repeated.produce(place.name, EVERY[-1], [Record(value=value)]), repeated.offset), (0, writer.offset), "the repeated batch")
        writer.commit()
    writer.started()
    if not place.is_new:
        equal(writer.join(place.name, [0]), 0, "the error of the join")
    skipping = writer.but()
    skipping.sequences[place.name, 0] = 3
    equal((skipping.produce(place.name, 0, ONE), skipping.offset), (OUT_OF_ORDER, -1), "the answer to sequence 3 in a new epoch")
    writer.abort()
    place.shows(b"first", b"second")


@wire_case()
def a_failed_produce_has_the_offset_minus_1_and_the_rest_can_be_aborted(place):
    equal(place.wire.alter_configs(2, place.name, {"max.message.bytes": "1000"}), 0, "the error of the setting")
    until(lambda: place.wire.describe_configs(2, place.name)[1]["max.message.bytes"][0] == "1000", 30, "the setting applies")
    writer = place.writer()
    writer.write(place.name, EVERY, b"aborted")
    equal((writer.produce(place.name, 0, [Record(value=bytes(2000))]), writer.offset), (MESSAGE_TOO_LARGE, -1), "the answer")
    writer.abort()
    place.shows()


@wire_case()
def forged_markers_and_mislabelled_batches_are_refused(place):
    writer = place.writer()
    writer.write(place.name, EVERY, b"open")
    for key in (COMMIT_KEY, ABORT_KEY):
        marker = [Record(key, struct.pack(">hi", 0, 0))]
        for attributes in (CONTROL | TRANSACTIONAL, CONTROL):
            equal(writer.produce(place.name, 0, marker, attributes), INVALID_RECORD, f"the error for the attributes {attributes}")
        refused_with(INVALID_RECORD, lambda marker=marker: place.wire.produce(place.name, batch(marker, attributes=CONTROL)), "a marker")
    equal(writer.produce(place.name, 0, ONE, attributes=0), INVALID_STATE, "the error for a plain batch of an open producer")
    equal(writer.but(name=None).produce(place.name, 0, ONE), NAME_REFUSED, "the error without a transactional id")
    equal(place.wire.ends(place.name), (0, 1), "the ends")
    writer.abort()
    place.shows()


@wire_case()
def a_later_plain_commit_of_an_offset_beats_a_pending_one(place):
    writer, group = place.writer(), place.name
    writer.stage(group, place.name, 5)
    equal(place.wire.stable_offset(group, place.name), (UNSTABLE, -1), "the pending offset")
    equal(place.wire.stable_offset(group, place.name, 1), (0, -1), "the offset of another partition")
    equal(place.wire.commit(group, {(place.name, 0): 3}), {(place.name, 0): 0}, "the errors of the plain commit")
    writer.commit()
    equal(place.wire.settled_offset(group, place.name), 3, "the offset")


@wire_case()
def transactions_are_described_and_listed_by_state_id_age_and_pattern(place):
    def listed(**filters):
        found = {}
        for host_port in place.wire.brokers().values():
            with type(place.wire)(host_port) as wire:
                error, own = retried(lambda wire=wire: wire.list_transactions(**filters))
            equal((error, own.keys() & found.keys()), (0, set()), "the error, and the names that two brokers list")
            found |= own
        return {name.removeprefix(place.name): state for name, state in found.items() if name.startswith(place.name + ".")}

    writers = {suffix: place.writer(suffix) for suffix in (".empty", ".open", ".committed", ".aborted")}
    for suffix in list(writers)[1:]:
        writers[suffix].write(place.name, EVERY, b"value")
    writers[".committed"].commit()
    writers[".aborted"].abort()
    states = dict(zip(writers, ("Empty", "Ongoing", "CompleteCommit", "CompleteAbort")))
    until(lambda: listed() == states, 30, lambda: f"the states are {states}, and not {listed()}")
    equal(listed(states=["Ongoing", "Empty"]).keys(), {".open", ".empty"}, "by state")
    equal(listed(producer_ids=[writers[".aborted"].producer_id]).keys(), {".aborted"}, "by producer id")
    equal(listed(states=["Ongoing"], older_ms=0).keys(), {".open"}, "older than 0 ms")
    equal(listed(states=["Ongoing"], older_ms=3_600_000), {}, "older than an hour")
    equal(listed(pattern=r".*\.(open|comm)").keys(), {".open"}, "by a pattern for the whole name")
    equal(place.wire.list_transactions(pattern="(")[0], 128, "the error for a bad pattern")
    joined = [(place.name, partition) for partition in EVERY]
    equal(place.wire.describe_transaction(f"{place.name}.open"), (0, "Ongoing", *writers[".open"].pair, joined), "the description")


@wire_case(peer=False)
def an_operators_marker_aborts_the_whole_transaction_and_never_commits(place):
    """Apache Kafka writes any marker, into one partition alone."""
    writer = place.writer()
    writer.write(place.name, EVERY, b"aborted")
    writer.stage(place.name, place.name, 5)
    expect(place.wire.write_marker(writer, place.name, 0, commits=True) != 0, "a commit marker is accepted")
    expect(place.wire.write_marker(writer.but(epoch=writer.epoch + 7), place.name, 0, False) != 0, "a wrong epoch is accepted")
    equal(place.wire.ends(place.name), (0, 1), "the ends after the refused markers")
    equal(place.wire.write_marker(writer, place.name, 0, commits=False), 0, "the error of the abort marker")
    place.wire.await_markers(place.name, len(EVERY))
    equal([place.wire.ends(place.name, partition) for partition in EVERY], [(2, 2)] * len(EVERY), "the ends")
    expect(writer.end(commits=True) != 0, "the aborted transaction has committed")
    place.shows()
    equal(place.wire.settled_offset(place.name, place.name), -1, "the offset")


def requests(place):
    topic = place.name
    return {
        "AddPartitionsToTxn": lambda writer: writer.join(topic, list(EVERY)),
        "AddOffsetsToTxn": lambda writer: writer.join_group(topic),
        "TxnOffsetCommit": lambda writer: writer.commit_offset(topic, topic, 99),
        **{f"Produce {each}": lambda writer, each=each: writer.produce(topic, each, ONE) for each in EVERY},
        "commit": lambda writer: writer.end(commits=True),
        "abort": lambda writer: writer.end(commits=False),
        "InitProducerId": lambda writer: writer.init(),
    }


def impostors(writer, other):
    """Epochs differ by more than 1, because a repeated request has the previous epoch."""
    return {
        "a stale epoch": writer.but(epoch=writer.epoch - 3),
        "a future epoch": writer.but(epoch=writer.epoch + 3),
        "a future epoch from sequence 0": writer.but(epoch=writer.epoch + 3, sequences={}),
        "a foreign id": writer.but(producer_id=other.producer_id),
        "an unknown id": writer.but(producer_id=2**62),
        "an unknown name": writer.but(name=writer.name + ".unknown"),
    }


def refusals(place, request, impostor):
    """Apache Kafka's error comes first."""
    if request == "InitProducerId":
        return [FENCED]
    is_batch = request.startswith(("Produce", "TxnOffsetCommit"))
    errors = [INVALID_MAPPING if "epoch" not in impostor else INVALID_EPOCH if is_batch else FENCED]
    # Polylog's partition refuses these batches by itself, where Apache Kafka asks the coordinator for a reason.
    if place.is_polylog and request.startswith("Produce"):
        errors += [] if place.is_new else [INVALID_STATE]
        errors += [OUT_OF_ORDER] if impostor == "a future epoch" else []
    return errors


@wire_case()
def every_request_in_every_state_refuses_wrong_ids_and_epochs(place):
    def state():
        ends = [place.wire.ends(place.name, partition) for partition in EVERY]
        return place.wire.describe_transaction(place.name), ends, place.wire.stable_offset(place.name, place.name)

    def attack(when):
        until(lambda: not state()[0][1].startswith("Prepare"), 30, "the markers are written")
        before = state()
        for impostor, sender in impostors(writer, other).items():
            for request, send in requests(place).items():
                # Any producer may start a new name. A partition that has joined ignores the name.
                is_unchecked = when == "open" and request.startswith("Produce" if place.is_polylog else ("Produce", "TxnOffsetCommit"))
                if impostor == "an unknown name" and (request == "InitProducerId" or is_unchecked):
                    continue
                # After such a batch, Apache Kafka refuses the true writer's next sequence.
                if impostor.endswith("sequence 0") and not place.is_polylog:
                    continue
                # Apache Kafka aborts the open transaction before checking the epoch.
                if (when, request) == ("open", "InitProducerId") and not place.is_polylog:
                    continue
                if (error := send(sender.but())) not in refusals(place, request, impostor):
                    wrong.append(f"{when}, {impostor}, {request}: {error}")
                equal(state(), before, f"{when}: the state after {request} with {impostor}")

    wrong, other = [], place.writer(".other")
    writer = [place.writer(timeout_ms=600_000) for _ in range(4)][-1]
    attack("fresh")
    for commits in (True, False):
        writer.write(place.name, EVERY, b"%d" % commits)
        writer.stage(place.name, place.name, 5 + commits)
        attack("open")
        equal(writer.end(commits), 0, "the error of the true writer's end")
        place.wire.await_markers(place.name, len(EVERY))
        attack("committed" if commits else "aborted")
    expect(not wrong, lambda: "wrong errors: " + "; ".join(wrong))
    place.shows(b"1")
    equal(place.wire.settled_offset(place.name, place.name), 6, "the offset")
