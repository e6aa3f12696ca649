# SPDX-License-Identifier: Apache-2.0
"""Webhooks as their receivers see them: `standardwebhooks` verifies each request, and `cloudevents` reads it.

An ordinary user without tags owns each webhook. Source: docs/internals/events.md.
"""

import collections
import contextlib
import functools
import http.server
import importlib.metadata
import json
import pathlib
import queue
import socket
import ssl
import threading
import time

import cluster
import pika
import requests
import standardwebhooks
from case import equal, expect, until
from cloudevents.core.bindings import http as binding
from cloudevents.core.v1.event import CloudEvent
from shared import SECRET, USER

WAIT_S = 90
TLS = pathlib.Path(__file__).resolve().parents[2] / "crates/polylog/tests/it/testdata/tls"
ALLOWED = {"egress.allow": "127.0.0.1", "egress.ca_file": TLS / "ca.pem"}
Call = collections.namedtuple("Call", "path headers body at")


class Receiver(http.server.ThreadingHTTPServer):
    """Answers each call with the status, headers and body that `answer` returns for the call."""

    request_queue_size = 256

    class Handler(http.server.BaseHTTPRequestHandler):
        protocol_version, wbufsize = "HTTP/1.1", -1

        def do_POST(self):
            headers = {name.lower(): value for name, value in self.headers.items()}
            call = Call(self.path, headers, self.rfile.read(int(headers["content-length"])), time.monotonic())
            status, headers, body = self.server.answer(call)
            self.server.calls.put(call)
            self.send_response(status)
            for name, value in {"content-length": len(body), **headers}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_):
            pass

    def __init__(self, uses_tls=False):
        super().__init__(("127.0.0.1", 0), Receiver.Handler)
        if uses_tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(TLS / "server.pem", TLS / "server.key")
            self.socket = context.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if uses_tls else 'http'}://127.0.0.1:{self.server_port}"
        self.calls = queue.Queue()
        self.answer_with(200)
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()

    def answer_with(self, status, headers=None):
        self.answer = lambda _: (status, headers or {}, b"")

    def next(self):
        return self.calls.get(timeout=WAIT_S)

    def handle_error(self, *_):
        """A killed broker breaks its connections."""

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class Webhook:
    def __init__(self, broker, name, url, **fields):
        self.broker, self.name = broker, name
        self.session = requests.Session()
        self.session.auth = USER, SECRET
        self.secret = self.v1("PUT", url=url, **fields)["secret"]

    def v1(self, method, verb="", **body):
        url = f"http://{self.broker.http_address}/v1/webhooks/{self.name}{verb}"
        answer = self.session.request(method, url, json=None if method == "GET" else body, timeout=WAIT_S)
        expect(answer.ok, f"{method} {url}: {answer.text}")
        return answer.json() if answer.content else None

    def web(self, path, **more):
        answer = self.session.post(f"{self.broker.url}/{path}", timeout=WAIT_S, **more)
        expect(answer.ok, f"POST {path}: {answer.text}")
        return answer

    def send(self, data, **attributes):
        message = binding.to_binary_event(event(data, **attributes))
        self.web(f"queues/webhook.{self.name}", headers=message.headers, data=message.body)

    def read(self, call, secret=None):
        """Verifies a call, and returns its event."""
        standardwebhooks.Webhook(secret or self.secret).verify(call.body, call.headers)
        return binding.from_http_event(binding.HTTPMessage(call.headers, call.body))

    def reach(self, **wanted):
        def has_reached():
            shown = self.v1("GET")
            return shown if all(shown[name] == value for name, value in wanted.items()) else None

        return until(has_reached, WAIT_S, lambda: f"{wanted} in {self.v1('GET')}")


def event(data, **attributes):
    return CloudEvent({"source": "/shop", "type": "paid", "datacontenttype": "application/json", **attributes}, data)


@contextlib.contextmanager
def channel(broker):
    host, port = broker.served_at("amqp").rsplit(":", 1)
    parameters = pika.ConnectionParameters(host, int(port), credentials=pika.PlainCredentials(USER, SECRET))
    with pika.BlockingConnection(parameters) as connection:
        yield connection.channel()


def modes(broker):
    """Both content modes arrive signed, also over TLS, and two secrets sign during a rotation"""
    for mode, uses_tls in ("binary", False), ("structured", True):
        with Receiver(uses_tls) as receiver:
            hook = Webhook(broker, mode, receiver.url + "/in?token=t0ken", mode=mode, headers={"x-key": "k3y"})
            hook.send({"n": 1}, id="1", subject="Grüße 1")
            call = receiver.next()
            got = hook.read(call)
            equal((got.get_id(), got.get_subject(), got.get_data()), ("1", "Grüße 1", {"n": 1}), "the event")
            seen = call.path, call.headers["x-key"], "ce-id" in call.headers
            equal(seen, ("/in?token=t0ken", "k3y", mode == "binary"), "the path, the header and the mode")
            newer = hook.v1("POST", "/rotate")["secret"]

            def has_two_signatures():
                hook.send({"n": 2})
                call = receiver.next()
                return " " in call.headers["webhook-signature"] and call

            call = until(has_two_signatures, WAIT_S, "the rotation reaches the sender")
            equal([hook.read(call, it).get_data() for it in (hook.secret, newer)], [{"n": 2}] * 2, "both secrets")
    expect(not any(text in broker.log() for text in ("t0ken", "k3y", newer)), "the log shows a secret")


def plain_messages(broker):
    """An AMQP message calls a webhook, and none of its headers reaches the request"""
    with Receiver() as receiver, channel(broker) as amqp:
        hook = Webhook(broker, "plain", receiver.url)
        hostile = pika.BasicProperties(content_type="a/b\r\nx-evil: 1", headers={"x-evil": "1", "webhook-id": "1"})
        for _ in range(2):
            amqp.basic_publish("", "webhook.plain", b"{}", hostile)
        calls = [receiver.next(), receiver.next()]
        equal([hook.read(call).get_type() for call in calls], ["polylog.message"] * 2, "the types")
        equal(len({call.headers["webhook-id"] for call in calls}), 2, "the ids of two equal messages")
        expect("x-evil" not in calls[0].headers, "a header of the message has arrived")


def dead_letters(broker):
    """A refused event becomes a dead letter, and its redrive has the same id"""
    with Receiver() as receiver:
        hook = Webhook(broker, "picky", receiver.url)
        receiver.answer_with(422)
        hook.send({"n": 1})
        first = receiver.next()
        hook.reach(dead_letters=1, dead=1, backlog=0)
        with channel(broker) as amqp:
            headers = amqp.basic_get("webhook.picky.dead")[1].headers
        stated = [headers[f"webhook-{name}"] for name in ("id", "status", "attempts")]
        equal(stated, [first.headers["webhook-id"], "422", "1"], "the headers of the dead letter")
        receiver.answer_with(204)
        hook.v1("POST", "/redrive")
        again = receiver.next()
        equal(hook.read(again).get_attributes(), hook.read(first).get_attributes(), "the redriven event")
        equal(again.headers["webhook-id"], stated[0], "the id after the redrive")
        hook.reach(dead_letters=0, delivered=1, backlog=0)


def old_events(broker):
    """An event that fails until its greatest age becomes a dead letter, and a redrive makes it young again"""
    with Receiver() as receiver:
        hook = Webhook(broker, "old", receiver.url, age_ms_max=8000)
        receiver.answer_with(302, {"location": "/elsewhere"})
        hook.send({"n": 1})
        hook.reach(dead_letters=1)
        time.sleep(8)  # The event's first age must pass.
        receiver.answer_with(200)
        hook.v1("POST", "/redrive")
        hook.reach(dead_letters=0, delivered=1)
        equal(len({(call.path, call.headers["webhook-id"]) for call in receiver.calls.queue}), 1, "paths and ids")


def pauses(broker):
    """A 410 and a lost right each stop a webhook, and its events wait"""
    with Receiver() as receiver:
        hook = Webhook(broker, "gone", receiver.url)
        receiver.answer_with(410)
        hook.send({"n": 1})
        expect("410" in hook.reach(state="stopped", backlog=1)["reason"], "the reason names the status")
        receiver.next()
        receiver.answer_with(200)
        hook.v1("POST", "/resume")
        equal(hook.read(receiver.next()).get_data(), {"n": 1}, "the event after the pause")
        hook.reach(backlog=0)
        try:
            broker.operate("PUT", f"permissions/{USER}", {"configure": ".*", "write": ".*", "read": "^other$"})
            hook.reach(state="stopped")
            hook.send({"n": 2})
            hook.reach(backlog=1)
            expect(receiver.calls.empty(), "a webhook without its right has called")
        finally:
            broker.operate("PUT", f"permissions/{USER}", {"configure": ".*", "write": ".*", "read": ".*"})
        equal(hook.read(receiver.next()).get_data(), {"n": 2}, "the event after the right is back")


def replies(broker):
    """A CloudEvent in the answer reaches the reply topic, and a circle of replies ends"""
    with Receiver() as receiver, channel(broker) as amqp:
        broker.operate("PUT", "topics/replies", {})
        hook = Webhook(broker, "echo", receiver.url, reply_topic="replies")
        amqp.queue_bind("webhook.echo", "replies", "echoed")
        reply = binding.to_structured_event(event({"n": 2}, type="echoed"))
        receiver.answer = lambda _: (200, reply.headers, reply.body)
        hook.send({"n": 1})
        hook.reach(dead_letters=1, replies=15, backlog=0)
        hops = [hook.read(call).get_extension("hops") for call in receiver.calls.queue]
        equal(hops, [None, *map(str, range(1, 16))], "the hops")


def silent_endpoints(broker):
    """A hundred silent endpoints delay no other webhook"""
    with socket.create_server(("127.0.0.1", 0), backlog=1024) as silent, Receiver() as receiver, channel(broker) as amqp:
        url = "http://{}:{}".format(*silent.getsockname())
        amqp.exchange_declare("all", "fanout")
        hooks = [Webhook(broker, f"silent{number}", url, timeout_ms=300_000) for number in range(100)]
        for hook in hooks:
            amqp.queue_bind(f"webhook.{hook.name}", "all")
        for _ in range(20):
            amqp.basic_publish("all", "", b"{}")
        with contextlib.ExitStack() as held:
            silent.settimeout(WAIT_S)
            for _ in range(200):
                held.enter_context(silent.accept()[0])
            hook = Webhook(broker, "lively", receiver.url)
            for number in range(50):
                hook.send({"n": number})
            hook.reach(delivered=50)
            for hook in hooks:
                hook.v1("DELETE")


def endless_answers(broker):
    """An endpoint that answers for ever gets its timeout"""

    def trickle(server, start):
        with server.accept()[0] as connection, contextlib.suppress(OSError):
            connection.recv(1)
            connection.sendall(start)
            while True:
                connection.sendall(b"x")
                time.sleep(0.01)

    for name, start, status in ("head", b"HTTP/1.1 200 OK\r\nx: ", None), ("body", b"HTTP/1.1 200 OK\r\n\r\n", 200):
        with socket.create_server(("127.0.0.1", 0)) as server:
            threading.Thread(target=trickle, args=[server, start], daemon=True).start()
            hook = Webhook(broker, name, "http://{}:{}".format(*server.getsockname()), timeout_ms=3000)
            hook.send({})
            attempts = until(lambda: hook.v1("GET", "/attempts")["attempts"], WAIT_S, "the first attempt ends")
            equal(attempts[-1].get("status"), status, f"the status under an endless {name}")
            hook.v1("DELETE")


def restart(broker):
    """After kill -9, failed events come again with their ids, in the order of their key"""
    with Receiver() as receiver:
        hook = Webhook(broker, "again", receiver.url, ordered=True)
        receiver.answer_with(503, {"retry-after": 2})
        for number in range(3):
            hook.send({"n": number}, partitionkey="k")
        first = receiver.next()
        until(lambda: hook.v1("GET")["failed"], WAIT_S, "the sender has seen the answer")
        hook.v1("POST", "/pause")
        broker.kill()
        receiver.calls = queue.Queue()
        receiver.answer_with(200)
        broker.start()
        hook.v1("POST", "/resume")
        calls = [receiver.next() for _ in range(3)]
        equal([hook.read(call).get_data()["n"] for call in calls], [0, 1, 2], "the order")
        equal(calls[0].headers["webhook-id"], first.headers["webhook-id"], "the id after the restart")
        expect(calls[0].at - first.at > 1.9, "the retry has ignored Retry-After")


def kills(broker):
    """Each event arrives at least once and in order through kill -9 in the middle of requests"""
    with Receiver() as receiver:
        hook = Webhook(broker, "kills", receiver.url, ordered=True, timeout_ms=5000)
        receiver.answer = lambda _: time.sleep(0.05) or (200, {}, b"")
        for first in range(0, 300, 100):
            for number in range(first, first + 100):
                hook.send({"n": number}, partitionkey=str(number % 5))
            broker.kill()
            broker.start()
        hook.reach(backlog=0)
        calls = [(hook.read(call).get_data()["n"], call.headers["webhook-id"]) for call in receiver.calls.queue]
        equal({number for number, _ in calls}, set(range(300)), "the events")
        equal((len(set(calls)), len({it for _, it in calls})), (300, 300), "one id for each event")
        for key in range(5):
            numbers = [number for number, _ in calls if number % 5 == key]
            equal(numbers, sorted(numbers), f"the order of key {key}")


def hand_overs(broker):
    """The sender follows its shard through a rolling restart"""
    with Receiver() as receiver:
        hook, sent = Webhook(broker, "moving", receiver.url), []

        def step():
            number = len(sent)
            sent.append(None)
            with contextlib.suppress(AssertionError, requests.ConnectionError):
                hook.send({"n": number})
                sent[number] = number

        cluster.rolling_restart(broker, step)
        hook.reach(backlog=0)
        arrived = {hook.read(call).get_data()["n"] for call in receiver.calls.queue}
        expect(arrived, "no event has arrived")
        equal(set(sent) - {None} - arrived, set(), "the acknowledged events that are missing")


def refusal(broker, host):
    url = f"http://{broker.http_address}/v1/webhooks/refused"
    answer = requests.put(url, json={"url": f"http://{host}/?token=t0ken"}, auth=(USER, SECRET), timeout=WAIT_S)
    expect(answer.status_code == 400 and "t0ken" not in answer.text, f"{host}: {answer.text}")
    return answer.text


def guard(broker):
    """No spelling reaches a private address, a metadata service or the broker, even after a setting has changed"""
    with Receiver() as receiver:
        hook = Webhook(broker, "guarded", receiver.url.replace("127.0.0.1", "0x7f.1"))
        hook.send({})
        hook.reach(delivered=1, backlog=0)
        for door in "http", "web", "kafka", "amqp", "mqtt", "rocketmq":
            port = broker.served_at(door).rsplit(":", 1)[1]
            for host in "127.0.0.1", "2130706433", "[::ffff:127.0.0.1]":
                expect("listener" in refusal(broker, f"{host}:{port}"), f"the listener of {door}")
        broker.kill()
        broker.start({"egress.allow": ""})
        hook.send({})
        error = until(lambda: hook.v1("GET").get("last_attempt"), WAIT_S, "an attempt")["error"]
        expect("egress.allow" in error and receiver.calls.qsize() == 1, error)
    spellings = {
        "egress.allow": "localhost LOCALHOST 127.0.0.1 127.1 2130706433 0x7f000001 0177.0.0.1 1.1.1.1@127.0.0.1 "
        "a:b@10.0.0.1 10.0.0.1#@1.1.1.1 [::1] [0:0:0:0:0:0:0:1] [::ffff:7f00:1] [::127.0.0.1] [64:ff9b::a00:1] "
        "[2002:c0a8:1::] [fd00::1] 100.64.0.1 172.16.0.1 192.168.1.1",
        "metadata": "169.254.169.254 2852039166 0xa9fea9fe [::ffff:a9fe:a9fe] 100.100.100.200 [fd00:ec2::254] [fe80::1]",
        "no single host": "0 0.0.0.0 [::] 224.0.0.1",
        "must begin": "1.1.1.1\\@127.0.0.1 1.1.1.1:65616 %31%32%37.0.0.1",
    }
    for words, hosts in spellings.items():
        for host in hosts.split():
            expect(words in refusal(broker, host), f"the refusal of {host} lacks '{words}'")


def cases(shared):
    version = importlib.metadata.version("standardwebhooks")
    make = functools.partial(shared.cases, "standardwebhooks", version, settings=ALLOWED)

    def on_broker(*functions):
        return [functools.wraps(it)(lambda fixture, it=it: it(fixture.broker)) for it in functions]

    quick = on_broker(modes, plain_messages, dead_letters, pauses, replies, restart, guard)
    in_cluster = on_broker(hand_overs) if cluster.IS_ON else []
    return make(quick + in_cluster) + make(on_broker(old_events, silent_endpoints, endless_answers, kills), is_long=True)
