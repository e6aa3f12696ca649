# SPDX-License-Identifier: Apache-2.0
"""Cross-protocol cases: pika and librdkafka each consume the other's messages, with one shard and with four."""

from confluent_kafka import Consumer, KafkaException, Producer
from confluent_kafka.admin import AdminClient, NewTopic

from brokers import Polylog
from case import Case, equal, expect
from client import bodies
from clients import Pika

WAIT_S_MAX = 20
COUNT = 300
FROM_THE_START = {"x-stream-offset": "first"}
HEADERS = [("colour", b"green"), ("empty", b""), ("content-type", b"text/plain"), ("correlation-id", b"c-7")]


class Kafka:
    """The librdkafka operations that the cases need."""

    def __init__(self, broker):
        self.servers = {"bootstrap.servers": broker.served_at("kafka")}
        # Keep a reference: pending requests die with the client.
        self.admin = AdminClient(self.servers)

    def topic(self, name, partitions=1):
        made = self.admin.create_topics([NewTopic(name, partitions)], operation_timeout=WAIT_S_MAX)
        made[name].result(WAIT_S_MAX)

    def partitions(self, name):
        return len(self.admin.list_topics(name, WAIT_S_MAX).topics[name].partitions)

    def send(self, topic, records):
        """Records are (key, value, headers)."""
        failed = []
        producer = Producer({**self.servers, "enable.idempotence": True})
        for key, value, headers in records:
            producer.produce(topic, value, key, headers=headers, on_delivery=lambda error, _: error and failed.append(error))
        equal(producer.flush(WAIT_S_MAX), 0, "records that were not acknowledged")
        expect(not failed, lambda: f"refused: {failed[0]}")

    def take(self, topic, count):
        """Reads a topic's first records with a new group."""
        consumer = Consumer({**self.servers, "group.id": f"{topic}.readers", "auto.offset.reset": "earliest"})
        consumer.subscribe([topic])
        came = []
        try:
            while len(came) < count:
                records = consumer.consume(count - len(came), WAIT_S_MAX)
                expect(records, lambda: f"{len(came)} records of {count} came within {WAIT_S_MAX} s")
                for record in records:
                    if record.error():
                        raise KafkaException(record.error())
                came += records
        finally:
            consumer.close()
        return came


def topic_as_queue(kafka, channel, name):
    kafka.topic(name, partitions=4)
    kafka.send(name, [(b"key-%d" % (number % 10), b"%d" % number, HEADERS) for number in range(COUNT)])
    channel.qos(50)
    channel.consume(name, arguments=FROM_THE_START)
    came = []
    while len(came) < COUNT:
        came.append(channel.one())
        channel.ack(came[-1])
    equal(sorted(int(body) for body in bodies(came)), list(range(COUNT)), "messages")
    for key in range(10):
        of_key = [int(message.body) for message in came if message.key == f"key-{key}"]
        equal(of_key, list(range(key, COUNT, 10)), f"the messages of key-{key}, in their order")
    first = came[0].properties
    equal((first["content_type"], first["correlation_id"]), ("text/plain", "c-7"), "properties")
    equal({name: first["headers"].get(name) for name in ("colour", "empty")}, {"colour": "green", "empty": ""}, "headers")


def published_to_topic(kafka, channel, name):
    kafka.topic(name)
    channel.confirmed(name, *(b"%d" % number for number in range(COUNT)), headers={"colour": "green"}, content_type="text/plain")
    came = kafka.take(name, COUNT)
    equal([int(record.value()) for record in came], list(range(COUNT)), "records, in their order")
    headers = dict(came[0].headers())
    equal(came[0].key(), name.encode(), "key")
    equal((headers["colour"], headers["content-type"]), (b"green", b"text/plain"), "headers")


def stream_as_topic(kafka, channel, name):
    channel.queue(name, durable=True, arguments={"x-queue-type": "stream"})
    equal(kafka.partitions(name), 1, "partitions")
    channel.confirmed(name, b"from AMQP")
    kafka.send(name, [(None, b"from Kafka", [])])
    equal([record.value() for record in kafka.take(name, 2)], [b"from AMQP", b"from Kafka"], "to Kafka")
    channel.qos(10)
    channel.consume(name, arguments=FROM_THE_START)
    equal(bodies(channel.take(2)), [b"from AMQP", b"from Kafka"], "to AMQP")


def exchange_to_topic(kafka, channel, name):
    """An unchanged AMQP application feeds a topic that is bound to its exchange."""
    kafka.topic(name, partitions=4)
    channel.exchange(f"{name}.orders", "topic", durable=True)
    channel.bind(name, f"{name}.orders", "order.#")
    for number in range(100):
        channel.confirmed(f"order.{number % 10}", b"%d" % number, exchange=f"{name}.orders", headers={"colour": "green"})
    channel.confirmed("invoice.1", b"not bound", exchange=f"{name}.orders")
    came = kafka.take(name, 100)
    equal(sorted(int(record.value()) for record in came), list(range(100)), "records")
    for key in range(10):
        of_key = [int(record.value()) for record in came if record.key() == b"order.%d" % key]
        equal(of_key, list(range(key, 100, 10)), f"the records of order.{key}, in their order")
    equal(len({record.partition() for record in came}) > 1, True, "keys are in several partitions")


def topic_to_queues(kafka, channel, name):
    """An unchanged Kafka application feeds queues that are bound to its topic."""
    kafka.topic(name, partitions=4)
    for queue, key in ((f"{name}.all", "#"), (f"{name}.eu", "eu.*")):
        channel.queue(queue, durable=True)
        channel.bind(queue, name, key)
    records = [(b"%s.%d" % (region, number % 5), b"%d" % number, HEADERS) for number in range(100) for region in (b"eu", b"us")]
    kafka.send(name, records)
    channel.consume(f"{name}.eu", no_ack=True)
    came = channel.take(100)
    equal(sorted(int(body) for body in bodies(came)), list(range(100)), "messages of one region")
    for key in range(5):
        of_key = [int(message.body) for message in came if message.key == f"eu.{key}"]
        equal(of_key, list(range(key, 100, 5)), f"the messages of eu.{key}, in their order")
    equal(came[0].properties["correlation_id"], "c-7", "a property")
    equal(came[0].exchange, name, "the exchange")
    channel.consume(f"{name}.all", no_ack=True)
    equal(sorted(int(body) for body in bodies(channel.take(200))), sorted(2 * list(range(100))), "messages of all regions")


def exchange_by_name(kafka, channel, name):
    """A topic named like an exchange receives that exchange's messages without a binding."""
    channel.exchange(name, "direct", durable=True)
    kafka.topic(name, partitions=2)
    channel.confirmed("new", b"one", b"two", exchange=name)
    equal([record.value() for record in kafka.take(name, 2)], [b"one", b"two"], "records")


def queue_by_name(kafka, channel, name):
    """A topic named like a queue keeps a copy of that queue's messages without a binding."""
    channel.queue(name, durable=True)
    kafka.topic(name)
    channel.exchange(f"{name}.all", "fanout", durable=True)
    channel.bind(name, f"{name}.all", "")
    channel.confirmed(name, b"one", b"two", headers={"colour": "green"})
    channel.confirmed("", b"three", exchange=f"{name}.all")
    channel.consume(name, no_ack=True)
    equal(bodies(channel.take(3)), [b"one", b"two", b"three"], "messages")
    came = kafka.take(name, 3)
    equal([record.value() for record in came], [b"one", b"two", b"three"], "records")
    equal(dict(came[0].headers())["colour"], b"green", "a header")


def committed_to_stream(kafka, channel, name):
    """A transaction is atomic for a stream too."""
    channel.queue(name, durable=True, arguments={"x-queue-type": "stream"})
    other = channel.client.channel("tx")
    other.send(name, b"rolled back")
    other.rollback()
    other.send(name, b"one", b"two")
    other.commit()
    equal([record.value() for record in kafka.take(name, 2)], [b"one", b"two"], "to Kafka")


WAYS = [
    (topic_as_queue, "an AMQP client consumes a four-partition Kafka topic by name"),
    (published_to_topic, "Kafka clients read AMQP messages published to a topic's name"),
    (exchange_to_topic, "an exchange feeds a bound topic, partitioned by routing key"),
    (topic_to_queues, "a topic feeds bound queues, routed by record key"),
    (exchange_by_name, "Kafka clients read an exchange's messages from the topic of the same name"),
    (queue_by_name, "Kafka clients read a queue's messages from the topic of the same name"),
    (committed_to_stream, "a transaction publishes to a stream atomically"),
    (stream_as_topic, "an AMQP stream is a topic that both protocols write and read"),
]


def check(way, broker):
    client = Pika(broker.address)
    try:
        way(Kafka(broker), client.connect().channel("confirm"), f"across.{way.__name__}")
        client.disconnect()
    finally:
        client.close()


def cases(shared):
    if shared.kind is not Polylog:
        return
    for way, title in WAYS:

        def run(way=way):
            check(way, shared.broker())
            with Polylog({"shards": 4}) as broker:
                # The first partition goes to the queues' shard, so the case's own topic starts on another shard.
                Kafka(broker).topic("first")
                check(way, broker)

        yield Case(f"amqp/across/{way.__name__}", "", "", title, run, lane="across")
