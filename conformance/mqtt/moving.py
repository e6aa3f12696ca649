# SPDX-License-Identifier: Apache-2.0
"""The accidents of a move from the real Mosquitto, which has its default limits unless a case says otherwise."""

import collections
import concurrent.futures
import contextlib
import functools
import itertools
import select
import signal
import socket
import socketserver
import threading
import time

import paho.mqtt.client as paho
import paho_loop
from brokers import Mosquitto, Polylog, written
from case import equal, expect, until
from cluster import needs_one_node
from link import WAIT_S_MAX, Link
from ports import free_port

CONFLICT = ("differs", "retained messages", None)
LOST_THERE = ("lost", "messages from the other broker", None)


def packet(first, body):
    head, rest = [first], len(body)
    while rest > 127:
        head.append(rest & 127 | 128)
        rest >>= 7
    return bytes([*head, rest]) + body


def text(value):
    return len(value).to_bytes(2, "big") + value.encode()


def publish(broker, messages, qos=0, retain=True):
    """Returns once the broker has taken all messages. Paho would need minutes for the largest cases."""
    with socket.create_connection(("127.0.0.1", broker.port()), WAIT_S_MAX) as stream, stream.makefile("rb") as answers:
        stream.sendall(packet(0x10, text("MQTT") + b"\4\2\0\0" + text("")))
        equal(answers.read(4), b"\x20\2\0\0", "the CONNACK")
        rest = iter(messages.items())
        while page := list(itertools.islice(rest, 200)):
            for number, (topic, value) in enumerate(page, 1):
                stream.sendall(packet(0x30 | qos << 1 | retain, text(topic) + bytes([0, number]) * qos + value.encode()))
            equal(answers.read(4 * qos * len(page))[::4], b"\x40" * qos * len(page), "the PUBACKs")
        # The answer to an UNSUBSCRIBE follows the messages of QoS 0.
        stream.sendall(packet(0xA2, b"\0\1" + text("none")))
        equal(answers.read(4), b"\xb0\2\0\1", "the UNSUBACK")


@contextlib.contextmanager
def subscriber(broker, topic, qos=1):
    """Yields the client, and the list of its messages."""
    messages, is_subscribed = [], threading.Event()
    client = paho.Client(paho.CallbackAPIVersion.VERSION2, protocol=paho.MQTTv5)
    client.on_message = lambda _client, _data, message: messages.append(message)
    client.on_subscribe = lambda *_: is_subscribed.set()
    client.connect("127.0.0.1", broker.port())
    client.loop_start()
    try:
        client.subscribe(topic, qos)
        expect(is_subscribed.wait(WAIT_S_MAX), "the subscription is not acknowledged")
        yield client, messages
    finally:
        paho_loop.close(client)


def retained(broker):
    """A few retained values, which both brokers send before the answer to the next request."""
    with subscriber(broker, "#", 0) as (client, messages):
        has_ended = threading.Event()
        client.on_unsubscribe = lambda *_: has_ended.set()
        client.unsubscribe("none")
        expect(has_ended.wait(WAIT_S_MAX), "the broker does not answer")
        return {message.topic: message.payload.decode() for message in messages if message.retain}


@contextlib.contextmanager
def slow_reader_proxy(mosquitto):
    """Yields the address of a proxy that reads no answer until Mosquitto has handled the whole request.

    Mosquitto drops retained messages only while its socket is full, which a fast reader can prevent. It has one thread,
    so it has handled a request once it has served a later connection.
    """

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            # The case restarts Mosquitto. The client then sees its connection close, as it would without the proxy.
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", mosquitto.port())) as upstream:
                while True:
                    source = select.select([self.request, upstream], [], [])[0][0]
                    if not (data := source.recv(1 << 20)):
                        return
                    if source is upstream:
                        self.request.sendall(data)
                    else:
                        upstream.sendall(data)
                        publish(mosquitto, {})

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_address[1]}"
        finally:
            server.shutdown()


class Move:
    def __init__(self, here, there, version):
        self.here, self.there, self.version = here, there, version

    def link(self, name="old", **changes):
        login = {"remote_user": "guest", "remote_password": "guest", "local_user": "guest", "mqtt_version": self.version}
        place = {"addresses": [f"127.0.0.1:{self.there.port()}"], "direction": "both", "filters": ["#"]}
        return Link(self.here, name, kind="mqtt", **login | place | changes)

    def linked(self, values, qos=0, **changes):
        publish(self.there, values, qos)
        link = self.link(**changes)
        link.await_caught_up()
        return link

    def operate(self, method, path, body=None):
        return self.here.nodes[0].operate(method, path, body)

    @contextlib.contextmanager
    def outage(self, link):
        link.operate("POST", "/pause", {})
        link.until(lambda: self.operate("GET", "mqtt/totals")["connected"] == 0, "the bridge leaves")
        yield
        link.operate("POST", "/resume", {})

    def restart_there(self, more=""):
        self.there.process.terminate()
        self.there.process.wait(WAIT_S_MAX)
        self.there.start(more, keeps_ports=True)

    def expect_values(self, here, there):
        equal((retained(self.here), retained(self.there)), (here, there), "the retained values here and there")

    def expect_count(self, link, count):
        equal(self.operate("GET", "mqtt/totals")["retained"], count, "the retained messages here")
        equal(link.status()["retained"], {"remote": count, "local": count, "different": 0}, "the counts in the status")


def await_incidents(link, *incidents):
    if not incidents:
        link.await_caught_up()
    link.until(lambda: link.status()["retained"] and len(link.incidents()) >= len(incidents), "the comparison ends")
    equal(link.incidents(), list(incidents), "the incidents")


def many_values(move):
    link = move.linked({f"device/{number}": str(number) for number in range(5_000)}, qos=1)
    move.expect_count(link, 5_000)
    with subscriber(move.here, "device/4999") as (_, messages):
        link.until(lambda: messages, "the last value arrives")
        equal((messages[0].payload, messages[0].qos), (b"4999", 1), "the last value and its QoS")


def fifty_thousand_values(move):
    link = move.linked({f"d/{number}": str(number) for number in range(50_000)})
    move.expect_count(link, 50_000)
    link.expect_verified()


def cut_read(move):
    """80 MB exceed the sockets' buffers and the queue, so Mosquitto cuts each read short."""
    with slow_reader_proxy(move.there) as address:
        link = move.linked({"a/first": "1", "z/last": "1"}, direction="in", addresses=[address])
        with move.outage(link):
            publish(move.there, {f"a/{number}": "x" * 20_000 for number in range(4_000)})
        link.await_reason("only a part of the retained messages")
        with subscriber(move.here, "z/last") as (_, messages):
            link.until(lambda: messages, "the value behind the cut is still here")
        link.expect_difference("only a part")
        move.restart_there("max_queued_messages 100000")
        link.await_caught_up()
        move.expect_count(link, 4_002)


def changes_during_a_kill(move):
    link = move.linked({"changed": "1", "deleted": "1", "overtaken": "1"})
    move.here.kill()
    publish(move.there, {"overtaken": "2"}, qos=1)
    publish(move.there, {"changed": "2", "deleted": "", "added": "2", "overtaken": "3"})
    move.here.start()
    link.await_caught_up()
    values = {"changed": "2", "added": "2", "overtaken": "3"}
    move.expect_values(values, values)


def changes_at_both_sides(move):
    link = move.linked({"both": "1", "here": "1", "deleted": "1"})
    with move.outage(link):
        publish(move.here, {"here": "2", "added": "2", "deleted": ""})
        publish(move.here, {"both": "older"}, qos=1)
        publish(move.there, {"both": "newer"}, qos=1)
    await_incidents(link, CONFLICT)
    common = {"here": "2", "added": "2"}
    move.expect_values(common | {"both": "older"}, common | {"both": "newer", "deleted": "1"})
    publish(move.there, {"both": "newer", "deleted": ""})
    link.accept()
    link.await_caught_up()
    link.expect_verified()


def outward_only(move):
    publish(move.here, {"first": "1", "changed": "1"})
    link = move.linked({"foreign": "1"}, direction="out")
    with move.outage(link):
        publish(move.here, {"changed": "2"})
    link.await_caught_up()
    move.expect_values({"first": "1", "changed": "2"}, {"first": "1", "changed": "2", "foreign": "1"})


def link_after_a_rehearsal(move):
    move.linked({"valve": "open", "alarm": "on"}).delete()
    until(lambda: move.operate("GET", "mqtt/totals")["connected"] == 0, WAIT_S_MAX, "the bridge leaves")
    publish(move.there, {"valve": "shut", "alarm": ""})
    link = move.link()
    await_incidents(link, CONFLICT)
    move.expect_values({"valve": "open", "alarm": "on"}, {"valve": "shut"})


def lost_session(move):
    link = move.linked({"valve": "open"})
    with move.outage(link):
        move.there.kill()
        move.there.start(keeps_ports=True)
        publish(move.there, {"new": "1"})
    await_incidents(link, LOST_THERE, CONFLICT)
    move.expect_values({"valve": "open", "new": "1"}, {"new": "1"})


def overflow(move):
    link = move.linked({"valve": "open"})
    for count, incidents in ((500, []), (1_500, [LOST_THERE])):
        with move.outage(link):
            publish(move.there, {f"job/{number}": "x" for number in range(count)}, qos=1, retain=False)
        await_incidents(link, *incidents)
    expect("dropped 500 messages" in link.status()["waiting_for"], link.status)


def local_overflow(move):
    move.here.kill()
    move.here.start({"mqtt.queue_messages_max": "8000"})
    link = move.linked({"valve": "open"})
    with move.outage(link):
        publish(move.here, {f"job/{number}": "x" for number in range(9_110)}, qos=1, retain=False)
    # The queue has an eighth on top of its limit.
    await_incidents(link, ("lost", "messages from the local broker", 110))


def hiding_acl(move):
    rules = "topic readwrite #\nuser guest\ntopic readwrite a/#\n"
    acl = written(rules)
    move.restart_there(f"acl_file {acl}")
    link = move.linked({"a/1": "1", "b/1": "1"}, filters=["a/#"])
    move.link(filters=["a/#", "b/#"])
    link.await_reason("never shown a message for b/#")
    with move.outage(link):
        with open(acl, "w", encoding="ascii") as file:
            file.write(rules.replace("a/#", "b/#"))
        move.there.process.send_signal(signal.SIGHUP)
        link.until(lambda: "Reloading config" in move.there.log(), "Mosquitto reads its ACL")
        publish(move.there, {f"b/job/{number}": "x" for number in range(1_500)}, qos=1, retain=False)
    await_incidents(link, CONFLICT, LOST_THERE)
    move.expect_values({"a/1": "1", "b/1": "1"}, {"a/1": "1", "b/1": "1"})


def one_session_for_each_user(move):
    port = free_port()
    move.restart_there(f"listener {port} 127.0.0.1\nuse_username_as_clientid true")
    link = move.link(addresses=[f"127.0.0.1:{port}"])
    link.await_reason("use_username_as_clientid")
    with move.outage(link):
        publish(move.there, {"waiting": "1"}, qos=1)
    link.until(lambda: retained(move.here) == {"waiting": "1"}, "the queued message arrives")
    equal(link.incidents(), [], "the incidents")


def loops(move):
    itself = [f"127.0.0.1:{move.here.port()}"]
    link = move.linked({"valve": "open"})
    move.link("second", direction="in", filters=["job/+"]).await_reason("the link old would pass the same messages")
    circle = move.link("circle", addresses=itself)
    circle.await_reason("this broker itself")
    circle.expect_difference("this broker itself")
    circle.delete()
    move.operate("PUT", "namespaces/other", {})
    move.operate("PUT", "permissions/guest?namespace=other", {"configure": ".*", "write": ".*", "read": ".*"})
    move.link("vhost", addresses=itself, remote_user="other:guest", direction="out").await_caught_up()
    with subscriber(move.here, "job/#") as (_, messages):
        publish(move.here, {"job/1": "x"}, qos=1, retain=False)
        link.await_caught_up()
        equal(len(messages), 1, "the copies")


def waves(move):
    link = move.linked({"a/1": "1", "b/1": "1"}, filters=["a/#"])
    with subscriber(move.here, "#") as (_, messages):
        move.link(filters=["a/#", "b/#"]).await_caught_up()
        publish(move.there, {"a/2": "1"}, qos=1)
        link.await_caught_up()
        equal([message.topic for message in messages], ["a/1", "b/1", "a/2"], "the messages of both waves")


def shared_group(move):
    """The guide's warning and its remedy: a split group works twice, and a whole group once."""
    link = move.linked({"valve": "open"})
    with subscriber(move.here, "$share/workers/jobs/#") as (_, near):
        with subscriber(move.there, "$share/workers/jobs/#") as (_, far):
            publish(move.there, {f"jobs/{number}": "split" for number in range(20)}, qos=1, retain=False)
            link.await_caught_up()
        with subscriber(move.here, "$share/workers/jobs/#") as (_, moved):
            publish(move.there, {f"jobs/{number}": "whole" for number in range(20)}, qos=1, retain=False)
            link.await_caught_up()
    equal(collections.Counter(job.payload for job in near + far + moved), {b"split": 40, b"whole": 20}, "the deliveries")


def oversized_value(move):
    publish(move.there, {"large": "x" * (3 << 20), "small": "1"}, qos=1)
    link = move.link()
    dropped = ("dropped", "messages to the local broker", 1)
    await_incidents(link, dropped)
    move.here.kill()
    move.here.start()
    await_incidents(link, dropped)
    equal((link.status()["missed_records"], retained(move.here)), (0, {"small": "1"}), "the losses and the values")


def planted_differences(move):
    names = ["wrong", "missing", "surplus", "equal"]
    link = move.linked({f"{name}/1": "1" for name in names}, direction="in", filters=[f"{name}/#" for name in names])
    link.expect_verified()
    publish(move.here, {"wrong/1": "2", "missing/1": "", "surplus/2": "1"}, qos=1)
    found = link.verify()["comparisons"]
    details = [(found[f"retained messages {name}/#"]["detail"] or "").split(" (")[0] for name in names]
    wanted = ["wrong/1 has another value", "missing/1 is missing at the target", "surplus/2 exists only at the target", ""]
    equal(details, wanted, "the first differences")
    equal([kind for kind, _, _ in link.incidents()], ["differs"] * 3, "the incidents")


def live_traffic(move):
    link = move.linked({"large": "x" * 100_000})
    has_ended = threading.Event()

    def keep_publishing():
        for number in itertools.takewhile(lambda _: not has_ended.wait(0.05), itertools.count()):
            publish(move.there, {"far/count": str(number), "far/toggle": "on" * (number % 2)}, qos=1)
            publish(move.here, {"near/count": str(number)}, qos=1)

    with concurrent.futures.ThreadPoolExecutor() as pool:
        publishing = pool.submit(keep_publishing)
        try:
            for _ in range(3):
                link.await_caught_up()
                link.expect_verified()
        finally:
            has_ended.set()
        publishing.result()
    link.await_caught_up()
    began = time.monotonic()
    link.expect_verified(bytes_per_s_max=40_000)
    expect(time.monotonic() - began > 5, "two reads of 100 KB have ignored the rate limit")


WITH_BOTH_VERSIONS = [many_values, changes_during_a_kill, changes_at_both_sides, outward_only, link_after_a_rehearsal]
WITH_BOTH_VERSIONS += [lost_session, overflow, hiding_acl, loops, waves, oversized_value, planted_differences, live_traffic]
WITH_MQTT_5 = [fifty_thousand_values, cut_read, local_overflow, one_session_for_each_user, shared_group]


def run(case, version):
    needs_one_node("the cases read the totals of one node")
    with Polylog().demoted() as here, Mosquitto() as there:
        case(Move(here, there, version))


def cases():
    """Names and functions."""
    for version, chosen in (("5", WITH_BOTH_VERSIONS + WITH_MQTT_5), ("3.1.1", WITH_BOTH_VERSIONS)):
        for case in chosen:
            yield f"mqtt/moving/{version}/{case.__name__}", functools.partial(run, case, version)
