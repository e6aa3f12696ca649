# SPDX-License-Identifier: Apache-2.0
"""A broker with 10,000 topics, 12,000 queues and 2,000 connections, and three objects that an operator must find."""

import contextlib
import resource
import struct
import threading

import applications
import pika
from broker import Broker
from case import equal, until
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic
from shop import connect, text

TOPICS, QUEUES, CONNECTIONS, GROUPS = 10_000, 12_000, 2_000, 120
# No name is first or last in its list.
WANTED = {"flooder": "device-1234", "largest": "topic-06180", "group": "group-077", "partition": 5}


def device(broker, client_id):
    link = connect(broker, "mqtt")
    body = text("MQTT") + b"\x04\x02\x00\x00" + text(client_id)
    link.sendall(bytes([0x10, len(body)]) + body)
    equal(link.recv(4), b"\x20\x02\x00\x00", "CONNACK")
    return link


def flood(link, stop):
    body = text("meters/1") + b"x"
    while not stop.wait(0.1):
        link.sendall((bytes([0x30, len(body)]) + body) * 20)


def add_topics(broker):
    settings = {"bootstrap.servers": "%s:%d" % applications.host_port(broker, "kafka"), "client.id": "loader"}
    admin = AdminClient(settings)
    for first in range(0, TOPICS, 500):
        topics = [NewTopic(f"topic-{number:05}", 1) for number in range(first, first + 500)]
        for created in admin.create_topics(topics).values():
            created.result()
    broker.operate("PUT", "topics/orders", {"partition_count": 8})
    producer = Producer(settings)
    for number in range(80):
        producer.produce(WANTED["largest"], b"x" * 500_000)
        producer.produce("orders", struct.pack(">i", number), partition=number % 8)
    equal(producer.flush(120), 0, "unsent records")
    # The trace holds about 1,000 partitions in a second, so the burst comes after the writes that the test looks for.
    broker.nodes[0].operate("GET", f"topics/{WANTED['largest']}/clients")
    for number in range(0, TOPICS, 4):
        producer.produce(f"topic-{number:05}", b"x" * (number % 997))
    equal(producer.flush(120), 0, "unsent records")


def add_groups(broker):
    for number in range(GROUPS):
        broker.operate("POST", f"groups/group-{number:03}/reset", {"to": {"anchor": "end"}, "topics": {"orders": []}})
    stuck = {"to": {"anchor": "offset", "value": 3}, "topics": {"orders": [WANTED["partition"]]}}
    broker.operate("POST", f"groups/{WANTED['group']}/reset", stuck)


def add_queues(broker):
    with pika.BlockingConnection(pika.ConnectionParameters(*applications.host_port(broker, "amqp"))) as connection:
        channel = connection.channel()
        for number in range(QUEUES):
            channel.queue_declare(f"queue-{number:05}")
            if number % 4 == 0:
                channel.basic_publish("", f"queue-{number:05}", b"x")
        channel.confirm_delivery()
        channel.basic_publish("meters", "", b"x")


@contextlib.contextmanager
def crowded_broker():
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with Broker() as broker, contextlib.ExitStack() as stack:
        broker.operate("PUT", "topics/meters", {})
        broker.operate("POST", "mqtt/recordings", {"filter": "meters/#", "topic": "meters"})
        add_topics(broker)
        add_groups(broker)
        add_queues(broker)
        names = [f"device-{number:04}" for number in range(CONNECTIONS)]
        links = {name: stack.enter_context(device(broker, name)) for name in names}
        subscription = b"\x00\x01" + text("orders/#") + b"\x00"
        links[names[7]].sendall(bytes([0x82, len(subscription)]) + subscription)
        stop = threading.Event()
        flooder = threading.Thread(target=flood, args=(links[WANTED["flooder"]], stop))
        flooder.start()
        stack.callback(flooder.join)
        stack.callback(stop.set)
        until(lambda: broker.nodes[0].operate("GET", "connections?where=in_rate%3E10")["matched"], 120, "the flood")
        yield broker
