# SPDX-License-Identifier: Apache-2.0
"""The least rights of a transactional application, and the error for each right that a user lacks.

Owns: the cases and their broker. Must not know: which broker is under test.

Each user's topics, group and transactional id begin with the user's name.
"""

import contextlib

from confluent_kafka import Consumer, Producer, TopicPartition

from case import Case, Skip, equal, expect, until
from records import Record
from secured import Secured, password
from transaction_cases import PROTOCOLS
from transaction_wire import CREATE_ACLS, DELETE_ACLS, RawWriter, TransactionWire
from wire import batch

SASL_HANDSHAKE, DESCRIBE_ACLS, SASL_AUTHENTICATE = 17, 29, 36
TOPIC, GROUP, TRANSACTIONAL_ID = 2, 3, 5
READ, WRITE, DESCRIBE = 3, 4, 8
LITERAL, ALLOW = 3, 3
TOPIC_DENIED, GROUP_DENIED, CLUSTER_DENIED, NAME_DENIED = 29, 30, 31, 53
# Right -> the kind of resource, the end of its name, and the operation.
RIGHTS = {
    "name": (TRANSACTIONAL_ID, "", WRITE),
    "output": (TOPIC, ".out", WRITE),
    "input": (TOPIC, ".in", READ),
    "group": (GROUP, "", READ),
}
USERS = ["least", "watcher", *(f"{kind}{int(is_new)}" for kind in ("lacking", "revoked") for is_new in PROTOCOLS.values())]
ONE = [Record(value=b"refused")]
WAIT_S = 30


class User(contextlib.ExitStack):
    """`owner` is a connection with all rights, and `wire` is the user's connection."""

    def __init__(self, secured, name):
        super().__init__()
        self.name, self.address = name, secured.sasl_address
        self.input, self.output = f"{name}.in", f"{name}.out"
        self.owner = self.enter_context(TransactionWire(secured.broker.host_port))
        host, port = self.address.rsplit(":", 1)
        self.wire = self.enter_context(TransactionWire((host, int(port))))
        equal(self.wire.call(SASL_HANDSHAKE, 1, "s", ["PLAIN"], "h"), [0], "the error of the handshake")
        equal(self.wire.call(SASL_AUTHENTICATE, 0, "y", [f"\0{name}\0{password(name)}"], "h"), [0], "the error of the login")
        for topic in (self.input, self.output):
            self.owner.made(topic)

    def change(self, api_key, kind, ending, operation):
        acl = (kind, self.name + ending, LITERAL, f"User:{self.name}", "*", operation, ALLOW)
        equal(self.owner.call(api_key, 1, "[bsbssbb]", [[acl]], "i [h]")[1], [[0]], "the error of the change")
        # Apache Kafka applies an ACL a moment after its answer.
        count = int(api_key == CREATE_ACLS)
        until(lambda: self.owner.call(DESCRIBE_ACLS, 1, "bsbssbb", acl, "ihsi")[3] == count, WAIT_S, "the change is listed")

    def grant(self, *rights):
        for right in rights:
            self.change(CREATE_ACLS, *RIGHTS[right])

    def revoke(self, right):
        self.change(DELETE_ACLS, *RIGHTS[right])


def four_rights_suffice_for_a_loop_in_confluent_kafka(user):
    user.grant(*RIGHTS)
    user.owner.produce(user.input, batch([Record(value=b"input")]))
    login = {"bootstrap.servers": user.address, "security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "log_level": 0}
    login |= {"sasl.username": user.name, "sasl.password": password(user.name)}
    producer = Producer({**login, "transactional.id": user.name})
    producer.init_transactions(WAIT_S)
    member = {"group.id": user.name, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    with contextlib.closing(Consumer({**login, **member})) as consumer:
        consumer.subscribe([user.input])
        record = consumer.poll(WAIT_S)
        expect(record is not None and not record.error(), lambda: f"no input: {record and record.error()}")
        producer.begin_transaction()
        producer.produce(user.output, record.value().upper())
        producer.send_offsets_to_transaction([TopicPartition(user.input, 0, 1)], consumer.consumer_group_metadata(), WAIT_S)
        producer.commit_transaction(WAIT_S)
    user.owner.await_markers(user.output)
    equal((user.owner.values(user.output), user.owner.settled_offset(user.name, user.input)), ([b"INPUT"], 1), "the output and the offset")


def each_missing_right_has_its_error(user, is_new):
    user.grant(*RIGHTS)
    writer = RawWriter(user.wire, user.name, is_new).started()
    writer.write(user.output, [0], b"allowed")
    writer.stage(user.name, user.input, 1)
    requests = {
        "InitProducerId": lambda: writer.but().init(),
        "AddPartitionsToTxn": lambda: writer.join(user.output, [0]),
        "Produce": lambda: writer.produce(user.output, 0, ONE),
        "AddOffsetsToTxn": lambda: writer.join_group(user.name),
        "TxnOffsetCommit": lambda: writer.commit_offset(user.name, user.input, 9),
        "EndTxn": lambda: writer.end(commits=False),
    }
    for right, error, refused in (
        ("name", NAME_DENIED, requests),
        ("output", TOPIC_DENIED, ["AddPartitionsToTxn", "Produce"]),
        ("input", TOPIC_DENIED, ["TxnOffsetCommit"]),
        ("group", GROUP_DENIED, ["AddOffsetsToTxn", "TxnOffsetCommit"]),
    ):
        user.revoke(right)
        equal({name: requests[name]() for name in refused}, dict.fromkeys(refused, error), f"the errors without the right on the {right}")
        user.grant(right)
    equal(user.wire.write_marker(writer, user.output, 0, commits=False), CLUSTER_DENIED, "the error of WriteTxnMarkers")
    writer.commit()
    user.owner.await_markers(user.output)
    equal((user.owner.values(user.output), user.owner.settled_offset(user.name, user.input)), ([b"allowed"], 1), "the output and the offset")


def a_transaction_ends_after_its_rights_are_revoked(user, is_new):
    user.grant("name", "output")
    writer = RawWriter(user.wire, user.name, is_new).started()
    writer.write(user.output, [0], b"committed")
    user.revoke("output")
    writer.commit()
    user.grant("output")
    writer = RawWriter(user.wire, user.name, is_new, timeout_ms=1500).started()
    writer.write(user.output, [0], b"timed out")
    user.revoke("name")
    user.owner.await_markers(user.output)
    equal(user.owner.values(user.output), [b"committed"], "the values")


def only_describe_shows_a_transaction_and_its_topics(user):
    writer = RawWriter(user.owner, user.name, is_new=True).started()
    writer.write(user.output, [0], b"open")
    equal((user.wire.describe_transaction(user.name)[0], user.wire.list_transactions()), (NAME_DENIED, (0, {})), "without a right")
    user.change(CREATE_ACLS, TRANSACTIONAL_ID, "", DESCRIBE)
    equal(user.wire.describe_transaction(user.name), (0, "Ongoing", *writer.pair, []), "without a right on the topic")
    user.change(CREATE_ACLS, TOPIC, ".out", DESCRIBE)
    equal(user.wire.describe_transaction(user.name)[-1], [(user.output, 0)], "the partitions")
    equal(writer.but(wire=user.wire).end(commits=False), NAME_DENIED, "the error of an abort")


def cases(shared):
    """The cases, for run.py."""
    listed = [(four_rights_suffice_for_a_loop_in_confluent_kafka, "", "least", ()), (only_describe_shows_a_transaction_and_its_topics, "", "watcher", ())]
    for protocol, is_new in PROTOCOLS.items():
        listed.append((each_missing_right_has_its_error, f"/{protocol}", f"lacking{int(is_new)}", (is_new,)))
        listed.append((a_transaction_ends_after_its_rights_are_revoked, f"/{protocol}", f"revoked{int(is_new)}", (is_new,)))
    for work, ending, name, arguments in listed:

        def run(work=work, name=name, arguments=arguments):
            if "openssl" in shared.absent:
                raise Skip(shared.absent["openssl"])
            secured = shared.kept("transaction rights", lambda: Secured(shared.kind, USERS, permitted=False))
            with User(secured, name) as user:
                work(user, *arguments)

        yield Case(f"kafka/transactions/rights/{work.__name__}{ending}", "", "", "", run, lane="transactions")
