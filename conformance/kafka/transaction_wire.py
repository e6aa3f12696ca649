# SPDX-License-Identifier: Apache-2.0
"""Raw requests of transactions, in the old protocol and in version 2 of KIP-890.

Owns: the layouts of those requests, a writer's id, epoch and sequences, and a consumer's way to hide aborted records.
Must not know: which broker is under test.

A layout is a text of fields. `b h i q ?` are `struct`'s numbers, `s` is a string, and `y` is bytes. `(i)` is an array of
one field, and `[s i]` an array of structures. The same layout serves a flexible and an older version.
"""

import copy
import struct
from dataclasses import dataclass

import cramjam

from case import Refused, equal, until
from group_wire import FIND_COORDINATOR, NOT_YET, NOT_YET_S_MAX, OFFSET_FETCH, GroupWire
from records import Record
from wire import COMPRESSION_NAMES, FETCH, LIST_OFFSETS, PRODUCE, Reading, batch, whole_batches

INIT_PRODUCER_ID, ADD_PARTITIONS, ADD_OFFSETS, END_TXN, WRITE_MARKERS, TXN_OFFSET_COMMIT = 22, 24, 25, 26, 27, 28
CREATE_ACLS, DELETE_ACLS, DESCRIBE_TRANSACTIONS, LIST_TRANSACTIONS = 30, 31, 65, 66
# The first flexible version of each request that a case sends in such a version.
FLEXIBLE = {
    PRODUCE: 9, OFFSET_FETCH: 6, INIT_PRODUCER_ID: 2, ADD_PARTITIONS: 3, ADD_OFFSETS: 3, END_TXN: 3, WRITE_MARKERS: 1,
    TXN_OFFSET_COMMIT: 3, DESCRIBE_TRANSACTIONS: 0, LIST_TRANSACTIONS: 0,
}
UNKNOWN_TOPIC, NOT_LEADER, NOT_ENOUGH_REPLICAS, ILLEGAL_GENERATION, UNKNOWN_MEMBER = 3, 6, 19, 22, 25
INVALID_REQUEST, OUT_OF_ORDER, INVALID_EPOCH, INVALID_STATE, INVALID_MAPPING, INVALID_TIMEOUT = 42, 45, 47, 48, 49, 50
CONCURRENT, NOT_ATTEMPTED, INVALID_RECORD, UNSTABLE, FENCED, NAME_NOT_FOUND = 51, 55, 87, 88, 90, 105
RETRIABLE = (*NOT_YET, NOT_LEADER, NOT_ENOUGH_REPLICAS, CONCURRENT)
# Attributes of a batch.
TRANSACTIONAL, CONTROL = 0x10, 0x20
# The key of a marker: version 0, then the outcome.
ABORT_KEY, COMMIT_KEY = b"\0\0\0\0", b"\0\0\0\1"


def fields(layout):
    """Parses a layout into a list: a letter, or a pair of an opening bracket and the inner list."""
    stack = [[]]
    for letter in layout.replace(" ", ""):
        if letter in "([":
            stack[-1].append((letter, []))
            stack.append(stack[-1][-1][1])
        elif letter in ")]":
            stack.pop()
        else:
            stack[-1].append(letter)
    return stack[0]


def encoded(structure, values, is_flexible):
    def length(count, layout):
        if not is_flexible:
            return struct.pack(layout, count)
        count, out = count + 1, b""
        while count > 0x7F:
            count, out = count >> 7, out + bytes([count & 0x7F | 0x80])
        return out + bytes([count])

    def one(field, value):
        if field in ("s", "y"):
            piece = value.encode() if isinstance(value, str) else value
            return length(-1 if piece is None else len(piece), ">h" if field == "s" else ">i") + (piece or b"")
        if isinstance(field, str):
            return struct.pack(">" + field, value)
        bracket, inner = field
        items = [one(inner[0], each) if bracket == "(" else encoded(inner, each, is_flexible) for each in value]
        return length(len(items), ">i") + b"".join(items)

    return b"".join(one(*pair) for pair in zip(structure, values, strict=True)) + (b"\0" if is_flexible else b"")


def unsigned(answer):
    number = shift = 0
    while (byte := answer.take("B")) & 0x80:
        number, shift = number | (byte & 0x7F) << shift, shift + 7
    return number | byte << shift


def decoded(structure, answer, is_flexible):
    def one(field):
        if isinstance(field, str) and field not in "sy":
            return answer.take(field)
        count = unsigned(answer) - 1 if is_flexible else answer.take("h" if field == "s" else "i")
        if count < 0:
            return None
        if isinstance(field, str):
            return answer.bytes(count).decode() if field == "s" else answer.bytes(count)
        bracket, inner = field
        return [one(inner[0]) if bracket == "(" else decoded(inner, answer, is_flexible) for _ in range(count)]

    values = [one(field) for field in structure]
    for _ in range(unsigned(answer) if is_flexible else 0):
        unsigned(answer)
        answer.bytes(unsigned(answer))
    return values


@dataclass
class Batch:
    """A batch of a fetch."""

    last_offset: int
    attributes: int
    producer_id: int
    epoch: int
    records: list


def signed(answer):
    number = unsigned(answer)
    return (number >> 1) ^ -(number & 1)


def next_record(body, base):
    def piece():
        count = signed(body)
        return None if count < 0 else body.bytes(count)

    end = signed(body) + body.at
    _attributes, _time, delta = body.take("b"), signed(body), signed(body)
    record = Record(piece(), piece(), offset=base + delta)
    body.at = end
    return record


def batches(fetched):
    """Decodes the whole batches in fetched bytes."""
    for each in map(Reading, whole_batches(fetched)):
        base, _, _, _, _, attributes, last_delta, _, _, producer_id, epoch, _, count = each.take("qiibIhiqqqhii")
        piece = each.piece[each.at :]
        # Only franz-go compresses by default.
        body = Reading({"none": bytes, "snappy": unsnapped}[COMPRESSION_NAMES[attributes & 7]](piece))
        yield Batch(base + last_delta, attributes, producer_id, epoch, [next_record(body, base) for _ in range(count)])


def unsnapped(piece):
    return bytes(cramjam.snappy.decompress_raw(piece))


@dataclass
class Fetched:
    high: int
    stable: int
    # Pairs of producer id and first offset; None for `read_uncommitted`.
    aborted: list
    batches: list

    def visible(self):
        """The records that Kafka's consumer would return."""
        waiting, aborting, records = sorted(self.aborted or [], key=lambda entry: entry[1]), set(), []
        for each in self.batches:
            while waiting and waiting[0][1] <= each.last_offset:
                aborting.add(waiting.pop(0)[0])
            if each.attributes & CONTROL:
                if each.records and each.records[0].key == ABORT_KEY:
                    aborting.discard(each.producer_id)
            elif not (each.attributes & TRANSACTIONAL and each.producer_id in aborting):
                records += each.records
        return records


class TransactionWire(GroupWire):
    def call(self, api_key, version, layout, values, answer_layout):
        self.post(api_key, version, layout, values)
        return self.collect(api_key, version, answer_layout)

    def post(self, api_key, version, layout, values):
        is_flexible = version >= FLEXIBLE.get(api_key, version + 1)
        self.send(api_key, version, encoded(fields(layout), values, is_flexible), is_flexible)

    def collect(self, api_key, version, layout):
        answer, is_flexible = self.reading(), version >= FLEXIBLE.get(api_key, version + 1)
        # The header's tagged fields.
        decoded([], answer, is_flexible)
        return decoded(fields(layout), answer, is_flexible)

    def post_fetch(self, topic, partition, offset, committed=True, bytes_max=1 << 20, wait_ms=0, session=(0, -1)):
        """`session` is an id and an epoch. Without `topic`, the session's partitions are fetched again."""
        wanted = [(topic, [(partition, offset, -1, bytes_max)])] if topic else []
        self.post(FETCH, 7, "iiiibii [s [iqqi]] [s (i)]", (-1, wait_ms, 1, bytes_max, committed, *session, wanted, []))

    def collect_fetch(self):
        """The session's id and a `Fetched`."""
        _, error, session, topics = self.collect(FETCH, 7, "ihi [s [ihqqq [qq] y]]")
        equal((error, len(topics)), (0, 1), "the error and the number of topics of a fetch")
        [(_, [(_, error, high, stable, _, aborted, piece)])] = topics
        if error:
            raise Refused(error)
        return session, Fetched(high, stable, aborted, list(batches(piece or b"")))

    def fetched(self, *place, **settings):
        self.post_fetch(*place, **settings)
        return self.collect_fetch()[1]

    def records(self, topic, partition=0, offset=0, committed=True, bytes_max=1 << 20):
        """The records that a consumer gets from `offset` on. The consumer must reach the end."""
        records = []
        while True:
            fetched = self.fetched(topic, partition, offset, committed, bytes_max)
            records += [record for record in fetched.visible() if record.offset >= offset]
            if not fetched.batches:
                equal(offset >= (fetched.stable if committed else fetched.high), True, f"an empty fetch at {offset} is at the end")
                return records
            offset = fetched.batches[-1].last_offset + 1

    def values(self, *place, **settings):
        return [record.value for record in self.records(*place, **settings)]

    def offset_at(self, topic, partition, when, committed):
        wanted = (-1, committed, [(topic, [(partition, when)])])
        _, [(_, [(_, error, _, offset)])] = self.call(LIST_OFFSETS, 2, "ib [s [iq]]", wanted, "i [s [ihqq]]")
        if error:
            raise Refused(error)
        return offset

    def ends(self, topic, partition=0):
        """The stable offset, and the end."""
        return tuple(self.offset_at(topic, partition, -1, committed) for committed in (True, False))

    def await_markers(self, topic, partitions=1, deadline_s=30):
        """Waits until no transaction is open. Markers may follow the answer to EndTxn."""
        for partition in range(partitions):
            until(lambda partition=partition: len(set(self.ends(topic, partition))) == 1, deadline_s, f"{topic}-{partition} is stable")

    def stable_offset(self, group, topic, partition=0):
        """The error and the offset of OffsetFetch with `require_stable`."""

        def ask():
            wanted = (group, [(topic, [partition])], True)
            _, topics, error = self.call(OFFSET_FETCH, 7, "s [s (i)] ?", wanted, "i [s [iqish]] h")
            return (error, -1) if error else (topics[0][1][0][4], topics[0][1][0][1])

        return retried(ask)

    def settled_offset(self, group, topic, partition=0, deadline_s=30):
        """The committed offset, once no transaction holds an offset of the partition."""
        until(lambda: self.stable_offset(group, topic, partition)[0] != UNSTABLE, deadline_s, f"the offset of {group} is stable")
        error, offset = self.stable_offset(group, topic, partition)
        equal(error, 0, "the error of OffsetFetch")
        return offset

    def describe_transaction(self, name):
        """The error, the state, the producer id, the epoch and the sorted partitions."""

        def ask():
            _, [(error, _, state, _, _, *pair, topics)] = self.call(DESCRIBE_TRANSACTIONS, 0, "(s)", [[name]], "i [hssiqqh [s (i)]]")
            return error, state, *pair, sorted((topic, each) for topic, partitions in topics for each in partitions)

        return retried(ask)

    def list_transactions(self, states=(), producer_ids=(), older_ms=-1, pattern=None):
        """The error, and name -> state, of this broker."""
        _, error, _, listed = self.call(LIST_TRANSACTIONS, 2, "(s) (q) q s", (states, producer_ids, older_ms, pattern), "ih (s) [sqs]")
        return error, {name: state for name, _, state in listed}

    def write_marker(self, writer, topic, partition, commits):
        marker = (writer.producer_id, writer.epoch, commits, [(topic, [partition])], 0)
        [[(_, [(_, [(_, error)])])]] = self.call(WRITE_MARKERS, 1, "[qh? [s (i)] i]", [[marker]], "[q [s [ih]]]")
        return error


def retried(ask):
    """Repeats `ask` like a client, until the first element of its answer is no retriable error."""
    last = []

    def probe():
        last[:] = [ask()]
        return last[0][0] not in RETRIABLE

    until(probe, NOT_YET_S_MAX, lambda: f"an answer other than {last}")
    return last[0]


class RawWriter:
    """A transactional producer that sends exactly what a case says. Each request returns its error code."""

    def __init__(self, wire, name, is_new, timeout_ms=60_000):
        """`is_new` selects version 2 of KIP-890."""
        self.wire, self.name, self.is_new, self.timeout_ms = wire, name, is_new, timeout_ms
        self.producer_id = self.epoch = -1
        # (topic, partition) -> the next sequence in this epoch.
        self.sequences = {}
        # The base offset in the last answer to Produce.
        self.offset = None

    def but(self, **changes):
        """A copy with other attributes: a zombie, a forger, or a delayed request."""
        other = copy.copy(self)
        vars(other).update({"sequences": dict(self.sequences), **changes})
        return other

    @property
    def pair(self):
        return self.producer_id, self.epoch

    def adopt(self, error, *pair):
        if error == 0 and pair != self.pair:
            (self.producer_id, self.epoch), self.sequences = pair, {}
        return error

    def init(self, version=4):
        """Sends the writer's id and epoch too, if the writer has those (KIP-360)."""
        # Apache Kafka creates its topic of transactions at the first such request.
        retried(lambda: self.wire.call(FIND_COORDINATOR, 1, "sb", (self.name, 1), "ih")[1:])
        values = (self.name, self.timeout_ms, *self.pair)
        return self.adopt(*retried(lambda: self.wire.call(INIT_PRODUCER_ID, version, "siqh", values, "ihqh")[1:]))

    def join(self, topic, partitions, version=3):
        values = (self.name, *self.pair, [(topic, partitions)])

        def ask():
            _, [(_, errors)] = self.wire.call(ADD_PARTITIONS, version, "sqh [s (i)]", values, "i [s [ih]]")
            return [next((error for _, error in errors if error not in (0, NOT_ATTEMPTED)), errors[0][1])]

        return retried(ask)[0]

    def produce(self, topic, partition, records, attributes=TRANSACTIONAL):
        sequence = self.sequences.get((topic, partition), 0)
        piece = batch(records, attributes=attributes, producer=(*self.pair, sequence))
        values = (self.name, -1, 30_000, [(topic, [(partition, piece)])])

        def ask():
            [(_, [answer])], _ = self.wire.call(PRODUCE, 12 if self.is_new else 9, "shi [s [iy]]", values, "[s [ihqqq [is] s]] i")
            return answer[1:3]

        error, self.offset = retried(ask)
        if error == 0:
            self.sequences[topic, partition] = sequence + len(records)
        return error

    def join_group(self, group, version=3):
        return retried(lambda: self.wire.call(ADD_OFFSETS, version, "sqhs", (self.name, *self.pair, group), "ih")[1:])[0]

    def commit_offset_once(self, group, topic, offset, generation=-1, member=""):
        values = (self.name, group, *self.pair, generation, member, None, [(topic, [(0, offset, -1, "")])])
        _, [(_, [(_, error)])] = self.wire.call(TXN_OFFSET_COMMIT, 5 if self.is_new else 3, "ssqhiss [s [iqis]]", values, "i [s [ih]]")
        return error

    def commit_offset(self, *place, **member):
        return retried(lambda: [self.commit_offset_once(*place, **member)])[0]

    def end_once(self, commits, version=None):
        """The error and, from version 5 on, the next id and epoch. Nothing is retried or adopted."""
        version = version or (5 if self.is_new else 3)
        return self.wire.call(END_TXN, version, "sqh?", (self.name, *self.pair, commits), "ihqh" if version == 5 else "ih")[1:]

    def end(self, commits, version=None):
        error, *pair = retried(lambda: self.end_once(commits, version))
        return self.adopt(error, *pair or self.pair)

    # The following steps must succeed, and take the requests that the writer's protocol needs.

    def started(self):
        equal(self.init(), 0, "the error of InitProducerId")
        return self

    def write(self, topic, partitions, *values, key=None):
        if not self.is_new:
            equal(self.join(topic, list(partitions)), 0, "the error of AddPartitionsToTxn")
        for partition in partitions:
            equal(self.produce(topic, partition, [Record(key, value) for value in values]), 0, "the error of Produce")

    def stage(self, group, topic, offset, **member):
        if not self.is_new:
            equal(self.join_group(group), 0, "the error of AddOffsetsToTxn")
        equal(self.commit_offset(group, topic, offset, **member), 0, "the error of TxnOffsetCommit")

    def commit(self):
        equal(self.end(commits=True), 0, "the error of a commit")

    def abort(self):
        equal(self.end(commits=False), 0, "the error of an abort")
