# SPDX-License-Identifier: Apache-2.0
"""Four applications with stock clients and default settings. Each one writes, reads, and stays connected."""

import contextlib
import json

import confluent_kafka
import paho.mqtt.client as mqtt
import paho_loop
import pika
import rocketmq
import rocketmq_loop  # noqa: F401

from case import until

WAIT_S = 60


def host_port(broker, protocol):
    host, port = broker.served_at(protocol).rsplit(":", 1)
    return host, int(port)


def kafka(broker, stack):
    """Writes invoices, reads all but the last ones, and leaves a dead letter as Spring does."""
    settings = {"bootstrap.servers": broker.served_at("kafka")}
    producer = confluent_kafka.Producer({**settings, "client.id": "invoicer"})
    for number in range(20):
        producer.produce("invoices", json.dumps({"invoice": number}), f"customer-{number}", headers={"region": "eu"})
    failure = {"kafka_dlt-original-topic": "invoices", "kafka_dlt-exception-fqcn": "shop.UnknownCustomer"}
    producer.produce("invoices.DLT", json.dumps({"invoice": 7}), "customer-7", headers=failure)
    until(lambda: producer.flush(1) == 0, WAIT_S, "the invoices")
    consumer = confluent_kafka.Consumer({**settings, "group.id": "accounting", "auto.offset.reset": "earliest"})
    stack.callback(consumer.close)
    consumer.subscribe(["invoices"])
    until(lambda: consumer.poll(1) is not None, WAIT_S, "the first invoice")
    consumer.commit(asynchronous=False)


def amqp(broker, stack):
    """Rejects one parcel into a queue of dead letters, and holds another parcel."""
    connection = pika.BlockingConnection(pika.ConnectionParameters(*host_port(broker, "amqp")))

    @stack.callback
    def close():
        # Nobody serves this connection's heartbeats, so the broker may have closed the connection by now.
        with contextlib.suppress(pika.exceptions.AMQPConnectionError):
            connection.close()

    channel = connection.channel()
    channel.confirm_delivery()
    channel.queue_declare("parcels.dead", durable=True)
    dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "parcels.dead"}
    channel.queue_declare("parcels", durable=True, arguments=dead)
    for number in range(5):
        properties = pika.BasicProperties(content_type="application/json", message_id=f"parcel-{number}")
        channel.basic_publish("", "parcels", json.dumps({"parcel": number}), properties)
    channel.basic_reject(channel.basic_get("parcels")[0].delivery_tag, requeue=False)
    channel.basic_get("parcels")


def rocket(broker, stack):
    """Sends tagged refunds, and leases one refund."""
    configuration = rocketmq.ClientConfiguration(broker.served_at("rocketmq"), rocketmq.Credentials("", ""), request_timeout=WAIT_S)
    producer = rocketmq.Producer(configuration, ("refunds",))
    consumer = rocketmq.SimpleConsumer(configuration, "cashiers", {"refunds": rocketmq.FilterExpression("*")}, await_duration=1)
    for client in (producer, consumer):
        client.startup()
        stack.callback(client.shutdown)

    def lease_one():
        message = rocketmq.Message()
        message.topic, message.body, message.tag = "refunds", b'{"refund": 1}', "card"
        message.keys.add("refund-1")
        producer.send(message)
        return bool(consumer.receive(1, 600))

    until(lease_one, WAIT_S, "a leased refund")


def device(broker, stack):
    """Subscribes to commands, and publishes a retained state."""
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, "pump-3")
    client.connect(*host_port(broker, "mqtt"))
    client.loop_start()
    stack.callback(paho_loop.close, client)
    client.subscribe("site/south/cmd", qos=1)
    client.publish("site/south/state", "running", qos=1, retain=True).wait_for_publish(WAIT_S)


@contextlib.contextmanager
def running(broker):
    for topic in ("invoices.DLT", "refunds"):
        broker.operate("PUT", f"topics/{topic}", {})
    with contextlib.ExitStack() as stack:
        for application in (kafka, amqp, rocket, device):
            application(broker, stack)
        yield
