# SPDX-License-Identifier: Apache-2.0
"""Fills a broker for the console: `polylog demo`, stock clients, objects of every further kind, and hostile names."""

import contextlib
import socket
import struct
import subprocess
import urllib.parse

import applications
from broker import Broker
from case import equal, until

HOSTILE = "<img id=hostile src=x onerror=alert(1)>\"'\u202e/../&" + "w" * 120


def text(value):
    return struct.pack(">H", len(value.encode())) + value.encode()


def connect(broker, protocol):
    return socket.create_connection(applications.host_port(broker, protocol), timeout=60)


def leave_mqtt_session(broker, client_id, topic, payload):
    """Subscribes, publishes a retained message and leaves. The session stays."""

    def packet(kind, body):
        return bytes([kind, len(body) & 127 | 128, len(body) >> 7] if len(body) > 127 else [kind, len(body)]) + body

    with connect(broker, "mqtt") as link, link.makefile("rb") as answers:
        link.sendall(packet(0x10, text("MQTT") + b"\x04\x00\x00\x00" + text(client_id)))
        equal(answers.read(4), b"\x20\x02\x00\x00", "CONNACK")
        link.sendall(packet(0x82, b"\x00\x01" + text("site/+/cmd") + b"\x01"))
        answers.read(5)
        link.sendall(packet(0x33, text(topic) + b"\x00\x02" + payload.encode()))
        equal(answers.read(4), b"\x40\x02\x00\x02", "PUBACK")


def open_transaction(broker, name, topic):
    """Sends InitProducerId and AddPartitionsToTxn, both in version 0."""
    with connect(broker, "kafka") as link, link.makefile("rb") as answers:

        def call(key, body):
            request = struct.pack(">hhi", key, 0, 1) + text("shop") + body
            link.sendall(struct.pack(">i", len(request)) + request)
            return answers.read(struct.unpack(">i", answers.read(4))[0])

        producer = call(22, text(name) + struct.pack(">i", 900_000))[10:20]
        added = call(24, text(name) + producer + struct.pack(">i", 1) + text(topic) + struct.pack(">ii", 1, 0))
        equal(added[-2:], b"\0\0", "AddPartitionsToTxn")


def add_objects(broker):
    operate = broker.operate
    operate("PUT", "topics/invoices", {"partition_count": 2})
    for number in range(5):
        operate("POST", "messages", {"key": "invoices", "payload": f'{{"invoice": {number}}}'})
    operate("POST", "groups/archive/reset?protocol=kafka", {"to": {"anchor": "start"}, "topics": {"invoices": []}})
    operate("PUT", "namespaces/staging", {"description": "A copy of the shop"})
    operate("PUT", "users/billing", {"tags": ["monitoring"]})
    operate("PUT", "users/billing/keys/ci", {})
    rule = {"user": "billing", "effect": "allow", "action": "read", "resource": "topic", "prefix": "demo."}
    operate("POST", "rules", rule)
    operate("PUT", "policies/short-logs", {"pattern": "^log\\.", "definition": {"max-length": 1000}})
    operate("POST", "quotas", {"user": "billing", "limits": {"in_bytes_per_s": 10 << 20}})
    values = {"kafka.default_partitions": "6", "console.clusters": "staging=https://staging.example.com"}
    operate("POST", "settings", {"revision": 0, "values": values, "comment": "Ready for the sale"})
    operate("POST", "quotas", {"namespace": "/", "limits": {"queues_max": 20}})
    leave_mqtt_session(broker, "valve-7", "site/north/state", "open")
    open_transaction(broker, "invoicer-1", "invoices")


def add_hostile_objects(broker):
    name = urllib.parse.quote(HOSTILE, safe="")
    broker.operate("PUT", f"queues/{name}", {})
    broker.operate("PUT", f"exchanges/{name}", {"type": "topic"})
    broker.operate("POST", f"exchanges/{name}/bindings", {"destination": HOSTILE, "key": HOSTILE})
    body = (HOSTILE + "\a") * 400
    for key in (HOSTILE, "invoices"):
        properties = {"headers": {HOSTILE: body[:999]}}
        broker.operate("POST", "messages", {"key": key, "payload": body, "properties": properties})
    leave_mqtt_session(broker, HOSTILE, HOSTILE, HOSTILE)


@contextlib.contextmanager
def filled_broker():
    with Broker() as broker:
        command = [Broker.program, "demo", "--api", broker.http_address, "--login", "guest:guest"]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as demo:
            try:
                add_objects(broker)
                until(lambda: len(broker.nodes[0].operate("GET", "groups")["groups"]) >= 3, 120, "the shop's groups")
                until(lambda: broker.nodes[0].operate("GET", "dead-letters")["sources"], 120, "a dead letter")
                with applications.running(broker):
                    yield broker
            finally:
                demo.kill()
