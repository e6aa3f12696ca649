# SPDX-License-Identifier: Apache-2.0
"""Command-line tools and applications. Each case gets the installed program, a connected Paho client, and a topic."""

import contextlib
import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import threading

from broker import Served
from brokers import CA, Mosquitto
from case import equal, expect
from client import Client
from paho_client import Paho
from ports import free_port

HERE = os.path.dirname(os.path.abspath(__file__))
RUN_S_MAX = 120


@contextlib.contextmanager
def running(*command, output=subprocess.PIPE):
    """Runs a program until the block ends. A timer kills a stuck program, which ends any read from its output."""
    with subprocess.Popen(list(map(str, command)), stdin=subprocess.DEVNULL, stdout=output, text=True) as process:
        timer = threading.Timer(RUN_S_MAX, process.kill)
        timer.start()
        try:
            yield process
        finally:
            timer.cancel()
            process.kill()


def run(*command):
    with running(*command) as process:
        output = process.stdout.read()
        equal(process.wait(), 0, f"the exit code of {command}")
    return output


def at(other, topic):
    return ["-h", "127.0.0.1", "-p", other.broker.port(), "-t", topic]


def versions(_program, other, topic):
    """`mosquitto_pub` and `mosquitto_sub` in MQTT 3.1, 3.1.1 and 5, at each QoS"""
    other.subscribe(topic, 2)
    for version in ("31", "311", "5"):
        for qos in range(3):
            options = [*at(other, topic), "-V", version, "-q", qos]
            run("mosquitto_pub", *options, "-r", "-m", version)
            other.expect(topic, version, qos=qos)
            equal(run("mosquitto_sub", *options, "-C", 1, "-F", "%p %q %r"), f"{version} {qos} 1\n", "the output")


def absent(_program, other, topic):
    """`mosquitto_sub -c` over TLS gets the messages of its absence"""
    options = ["-h", "localhost", "-p", other.broker.port("tls"), "--cafile", CA, "-t", topic, "-c", "-i", topic, "-q", 2]
    run("mosquitto_sub", *options, "-E")
    run("mosquitto_pub", *at(other, topic), "-q", 2, "-m", "x", "--repeat", 30)
    equal(run("mosquitto_sub", *options, "-C", 30), "x\n" * 30, "the output")


def killed(_program, other, topic):
    """A killed `mosquitto_sub` leaves its delayed will"""
    other.publish(topic, "ready", retain=True)
    other.subscribe(f"{topic}/will")
    will = ["--will-topic", f"{topic}/will", "--will-payload", "gone", "-D", "will", "will-delay-interval", 1]
    with running("mosquitto_sub", *at(other, topic), "-V", 5, "-x", 60, *will) as process:
        equal(process.stdout.readline(), "ready\n", "the output")
    other.expect(f"{topic}/will", "gone")


def round_trip(_program, other, topic):
    """`mosquitto_rr` gets its response"""
    other.subscribe(topic)
    with running("mosquitto_rr", *at(other, topic), "-e", f"{topic}/answer", "-m", "question") as process:
        other.publish(other.receive()["properties"]["response_topic"], "answer")
        equal(process.stdout.readline(), "answer\n", "the output")


def bridge(_program, other, topic):
    """A default Mosquitto bridge reports its state, copies retained messages, and forwards without a loop"""
    state = f"$SYS/broker/connection/{socket.gethostname()}.{topic}/state"
    watcher = Client(Paho(), 4, other.broker, f"{topic}watcher")
    watcher.connect()
    watcher.subscribe(state)
    other.subscribe(topic)
    with Mosquitto() as old:
        device = Client(Paho(), 4, old, topic)
        device.connect()
        device.publish(topic, "kept", retain=True)
        device.disconnect()
        old.restart(f"connection {topic}\naddress 127.0.0.1:{other.broker.port()}\ntopic {topic} both 1")
        watcher.expect(state, "1")
        other.expect(topic, "kept")
        device.connect()
        # The bridge may send a retained message more than once.
        device.publish(topic, "mark")
        while other.receive()["payload"] != "mark":
            pass
        other.subscribe(topic)
        other.expect(topic, "kept", retain=True)
        device.subscribe(topic)
        device.expect(topic, "kept")
        for sender, payload in [(device, "up"), (other, "down"), (device, "again")]:
            sender.publish(topic, payload)
            device.expect(topic, payload)
            other.expect(topic, payload)
        device.disconnect()
        old.process.kill()
        watcher.expect(state, "0")
    watcher.subscribe(state)
    watcher.expect(state, "0", retain=True)
    watcher.disconnect()


def figures(client, is_complete):
    """Collects the form of each value below `$SYS`, until `is_complete` or until the third update."""
    forms, updates = {}, 0
    client.subscribe("$SYS/broker/#", 0)
    while updates <= 3 and not is_complete(forms):
        message = client.receive()
        name = message["topic"].removeprefix("$SYS/broker/")
        updates += name == "uptime"
        forms[name] = re.sub(r"^\d+", "9", re.sub(r"\.\d\d$", ".99", re.sub(r"\w+ version .*", "", message["payload"])))
    return forms


def system_tree(_program, other, topic):
    """`$SYS/broker` has each figure of a running Mosquitto, in the same form"""
    with Mosquitto() as reference:
        reference.restart("sys_interval 1")
        client = Client(Paho(), 4, reference, topic)
        client.connect()
        wanted = figures(client, lambda _forms: False)
        client.disconnect()
    expect(len(wanted) > 40, f"Mosquitto has only {sorted(wanted)}")
    # Polylog keeps the backlog of a slow client in its session, which `store/` counts.
    wanted = {name: form for name, form in wanted.items() if not name.startswith("packet/out/")}
    found = figures(other, lambda forms: forms.keys() >= wanted.keys())
    equal({name: found.get(name) for name in wanted}, wanted, "the figures")


def paho_c(_program, other, topic):
    """`paho_c_pub` and `paho_c_sub` in MQTT 3.1.1 and 5 at QoS 2, over TCP, TLS and WebSocket"""
    port = other.broker.port
    for url in (f"tcp://127.0.0.1:{port()}", f"ssl://localhost:{port('tls')}", f"ws://127.0.0.1:{port('ws')}"):
        for version in ("311", "5"):
            options = ["-t", topic, "-c", url, "--cafile", CA, "-V", version, "-q", 2]
            run("paho_c_pub", *options, "-r", "-m", url + version)
            with running("paho_c_sub", *options) as process:
                equal(process.stdout.readline(), f"{url}{version}\n", "the output")


def node_red(program, other, topic):
    """A flow sends its birth message, forwards a QoS 2 message, and leaves its will"""
    other.subscribe(f"{topic}/status")
    other.subscribe(f"{topic}/out", 2)
    other.publish(f"{topic}/in", "reading", 2, retain=True)
    with running("node", program, other.broker.port(), topic, tempfile.mkdtemp(dir=Served.scratch), output=sys.stderr):
        other.expect(f"{topic}/status", "online")
        other.expect(f"{topic}/out", "reading", qos=2)
    other.expect(f"{topic}/status", "offline")


def home_assistant(python, other, topic):
    """The integration discovers a switch, reads its state, turns it off, and leaves its will"""
    switch = {"name": "lamp", "state_topic": f"{topic}/state", "command_topic": f"{topic}/set", "qos": 1}
    other.publish("homeassistant/switch/lamp/config", json.dumps(switch), retain=True)
    other.publish(f"{topic}/state", "ON", retain=True)
    other.subscribe(f"{topic}/set")
    other.subscribe("homeassistant/status")
    arguments = [other.broker.port(), free_port(), tempfile.mkdtemp(dir=Served.scratch)]
    with running(python, os.path.join(HERE, "home_assistant.py"), *arguments, output=sys.stderr):
        equal(sorted(other.receive()["payload"] for _ in range(2)), ["OFF", "online"], "the command and the birth")
    other.expect("homeassistant/status", "offline")


# The name in suite.json, the name on the page, and the cases.
ALL = [
    ("mosquitto_pub", "Mosquitto's tools", [versions, absent, killed, round_trip]),
    ("mosquitto_passwd", "Mosquitto", [bridge, system_tree]),
    ("paho_c_pub", "Paho C", [paho_c]),
    ("node-red", "Node-RED 5.0.12", [node_red]),
    ("home-assistant", "Home Assistant 2027.1.0", [home_assistant]),
]
