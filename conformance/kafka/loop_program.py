# SPDX-License-Identifier: Apache-2.0
"""The consume-transform-produce loop that loops.py describes, with confluent-kafka. Any error ends the process."""

import itertools
import sys

from confluent_kafka import Consumer, Producer, TopicPartition


def batches(consumer):
    while True:
        # The library reports a lost connection as a message, and reconnects by itself.
        polled = consumer.consume(500, 0.05)
        if fatal := [each.error() for each in polled if each.error() and each.error().fatal()]:
            sys.exit(str(fatal))
        if records := [each for each in polled if not each.error()]:
            yield records


def main(address, source, output, timeout_ms):
    writer = {"transactional.id": output, "transaction.timeout.ms": timeout_ms}
    # After losing every broker, librdkafka 2.16 would queue its next TxnOffsetCommit on a discarded connection for ever.
    producer = Producer({"bootstrap.servers": address, "metadata.recovery.strategy": "none", **writer})
    member = {"group.id": output, "group.instance.id": output, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    consumer = Consumer({"bootstrap.servers": address, **member})
    producer.init_transactions()
    consumer.subscribe([source])
    for aborts, records in zip(itertools.cycle([True, False, False]), batches(consumer)):
        producer.begin_transaction()
        for record in records:
            producer.produce(output, (b"aborted " if aborts else b"out ") + record.value(), record.key(), record.partition())
        following = {record.partition(): record.offset() + 1 for record in records}
        offsets = [TopicPartition(source, *place) for place in following.items()]
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata())
        if aborts:
            producer.flush()
            producer.abort_transaction()
            for place in {record.partition(): record.offset() for record in reversed(records)}.items():
                consumer.seek(TopicPartition(source, *place))
        else:
            producer.commit_transaction()


if __name__ == "__main__":
    main(*sys.argv[1:])
