# SPDX-License-Identifier: Apache-2.0
"""Apache Kafka's unmodified kafka-transactions, beside a raw writer with an open transaction. tools.py runs the cases."""

import contextlib

from case import equal
from tools import TRANSACTIONS, made, tool
from transaction_wire import FENCED, RawWriter, TransactionWire


@contextlib.contextmanager
def opened(place):
    """The writer has committed at offset 0, and is open at offset 2 of two partitions."""
    made(place, 2)
    with TransactionWire(place.broker.host_port) as wire:
        writer = RawWriter(wire, place.name, is_new=True, timeout_ms=120_000).started()
        writer.write(place.name, [0, 1], b"committed")
        writer.commit()
        writer.write(place.name, [0, 1], b"open")
        yield writer


def table(place, *arguments):
    """The tool's rows, each as column -> cell."""
    heads, *rows = ([cell.strip() for cell in line.split("\t")] for line in place.tools.well(TRANSACTIONS, *arguments).lines())
    return [dict(zip(heads, row)) for row in rows]


@tool("kafka-transactions list, describe, describe-producers, find-hanging: an open transaction, which does not hang")
def transactions_shown(place):
    with opened(place) as writer:
        producer = {"ProducerId": str(writer.producer_id), "ProducerEpoch": str(writer.epoch)}
        listed = [row for row in table(place, "list") if row["TransactionalId"] == place.name]
        equal([(row["ProducerId"], row["TransactionState"]) for row in listed], [(producer["ProducerId"], "Ongoing")], "the list")
        [row] = table(place, "describe", "--transactional-id", place.name)
        equal(row, row | producer | {"TransactionState": "Ongoing", "TransactionTimeoutMs": "120000"}, "the description")
        equal(sorted(row["TopicPartitions"].split(",")), [f"{place.name}-0", f"{place.name}-1"], "the partitions")
        equal(0 <= int(row["TransactionDurationMs"]) < 120_000, True, f"the age in {row} is possible")
        [row] = table(place, "describe-producers", "--topic", place.name, "--partition", 1)
        equal(row, row | producer | {"CurrentTransactionStartOffset": "2"}, "the producer")
        equal(table(place, "find-hanging", "--topic", place.name, "--max-transaction-timeout", 0), [], "the hanging transactions")
        writer.abort()


@tool("kafka-transactions abort, by the transaction's first offset")
def transactions_abort(place):
    with opened(place) as writer:
        place.tools.well(TRANSACTIONS, "abort", "--topic", place.name, "--partition", 0, "--start-offset", 2)
        equal((writer.wire.ends(place.name), writer.wire.values(place.name)), ((4, 4), [b"committed"]), "the ends and the values")


@tool("kafka-transactions forceTerminateTransaction")
def transactions_terminate(place):
    with opened(place) as writer:
        place.tools.well(TRANSACTIONS, "forceTerminateTransaction", "--transactionalId", place.name)
        writer.wire.await_markers(place.name, 2)
        equal(writer.end(commits=True), FENCED, "the error of the commit")
        equal([writer.wire.values(place.name, partition) for partition in (0, 1)], [[b"committed"]] * 2, "the values")
