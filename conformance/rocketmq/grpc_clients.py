# SPDX-License-Identifier: Apache-2.0
"""Runs the features of `grpc_features.py` with each gRPC client, all at once in one driver process.

A driver reads JSON lines {"id", "do", "name", ...} and serves them concurrently. `name` selects a producer or consumer.
An answer is a line {"to": id, ...}, with "error" after a failure. A pushed message is a line {"to": name, ...}.

    open       kind (producer, simple, push, lite), address, topic, group, filter, sql, key, secret
    send       topic, body, tag, keys, properties, message_group, deliver_ms, priority, lite_topic,
               transaction (commit, rollback, abandon)                                    -> message_id, handle
    receive    count, invisible_ms                                                        -> messages, with handles
    ack, recall, change    handle, invisible_ms
    subscribe  lite_topic
    close

A producer's checker always commits. A listener fails as many attempts as the property `failures` says.
"""

import concurrent.futures
import contextlib
import functools
import json
import os
import queue
import subprocess
import threading
import time
import uuid

from broker import Served
from brokers import JAVA, Polylog
from case import Case, Refused, expect
from grpc_features import FEATURES
from wire import APPLICATION_SECRET, AUTH_CREATE_USER, Wire

# Apache's push consumers may need two long polls for a first message.
WAIT_S_MAX = 90
PYTHON_DRIVER = os.path.join(os.path.dirname(os.path.abspath(__file__)), "python", "grpc_program.py")
EVERYTHING = {"change", "push", "recall", "priority", "lite"}
# Node's client understands only an exponential retry policy, and Python's client only the default kind.
GROUP_SETTINGS = {
    "grpc-node": {"groupRetryPolicy": {"type": "EXPONENTIAL", "exponentialRetryPolicy": {"initial": 1000}}},
}
# Go's client sends its list of IP addresses as the TLS server name, which the broker's TLS library refuses.
ENVIRONMENTS = {"grpc-go": {"rocketmq.client.enableSsl": "false"}}
# Apache rejects administrative requests that wait for five seconds, so the trials take turns.
ADMINISTRATION = threading.Lock()


def java(path):
    return [*JAVA, f"-Duser.home={Served.scratch}", "-cp", f"{path}/classes:{path}/jars/*", "GrpcClient"]


# Name in suite.json, name on the page, version, optional parts of the client's API, command.
CLIENTS = [
    ("grpc-java", "rocketmq-client-java", "5.2.2", EVERYTHING | {"start"}, java),
    ("grpc-go", "Go", "5.1.3", {"change", "push"}, lambda path: [path]),
    ("grpc-python", "Python", "5.1.2", EVERYTHING, lambda path: [path, PYTHON_DRIVER]),
    ("grpc-node", "Node", "1.0.8", EVERYTHING, lambda path: ["node", path]),
    ("grpc-rust", "Rust", "5.0.0", set(), lambda path: [path]),
]


class Driver:
    """One driver process. The clients write their logs below their home, which is the scratch folder here."""

    def __init__(self, name, command):
        environment = {**os.environ, "HOME": Served.scratch, "user.home": Served.scratch, **ENVIRONMENTS.get(name, {})}
        with open(os.path.join(Served.scratch, f"{name}.log"), "ab") as log:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log}
            self.process = subprocess.Popen(command, env=environment, **pipes)
        self.group_settings = GROUP_SETTINGS.get(name, {})
        self.separator = "," if name == "grpc-rust" else ";"
        # Node's client looks a whole list up as one host name.
        self.address_count = 1 if name == "grpc-node" else 2
        self.inboxes = {}
        self.writing = threading.Lock()
        # Some clients give their start only three seconds, which many starts at once would exceed.
        self.opening = threading.Semaphore(2)
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        for line in self.process.stdout:
            if line.startswith(b"{"):
                told = json.loads(line)
                self.inbox(told["to"]).put(told)

    def inbox(self, name):
        return self.inboxes.setdefault(name, queue.Queue())

    def await_line(self, name, what):
        try:
            return self.inbox(name).get(timeout=WAIT_S_MAX)
        except queue.Empty:
            raise AssertionError(f"no {what} within {WAIT_S_MAX} s") from None

    def ask(self, request):
        request["id"] = uuid.uuid4().hex
        with self.writing:
            self.process.stdin.write(json.dumps(request).encode() + b"\n")
            self.process.stdin.flush()
        answer = self.await_line(request["id"], f"answer to {request['do']}")
        if "error" in answer:
            raise Refused(request["do"], answer["error"])
        return answer

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()


class Client:
    """One producer or consumer inside a driver."""

    def __init__(self, driver, topic):
        self.driver, self.topic, self.name = driver, topic, uuid.uuid4().hex

    def ask(self, do, **fields):
        return self.driver.ask({"do": do, "name": self.name, "topic": self.topic, **fields})

    def take(self, count, invisible_ms=600_000, acks=True):
        """Receives until at least `count` messages have come."""
        messages, end = [], time.monotonic() + WAIT_S_MAX
        while len(messages) < count:
            expect(time.monotonic() < end, f"{len(messages)} of {count} messages within {WAIT_S_MAX} s")
            for message in self.ask("receive", count=16, invisible_ms=invisible_ms)["messages"]:
                messages.append(message)
                if acks:
                    self.ask("ack", handle=message["handle"])
        return messages

    def pushed(self, count):
        return [self.driver.await_line(self.name, f"pushed message {number + 1}") for number in range(count)]


class Trial:
    """One run of one feature, with a new topic and a new group of the same name."""

    def __init__(self, broker, driver, feature):
        self.broker, self.driver, self.name = broker, driver, f"grpc-{uuid.uuid4().hex[:12]}"
        attributes = {"+lite.bind.topic": self.name} if feature.message_type == "LITE" else {}
        self.credentials = {"key": self.name, "secret": APPLICATION_SECRET} if broker.admin else {}
        with ADMINISTRATION, self.wire(broker.broker_address) as wire:
            wire.create_topic(self.name, feature.queues, f"+message.type={feature.message_type}")
            wire.create_group(self.name, attributes=attributes, **driver.group_settings, **feature.group)
            if broker.admin:
                wire.create_application(self.name, [(f"%DLQ%{self.name}", ["Sub"])])

    def wire(self, address):
        return Wire(address, user=self.broker.admin)

    def open(self, kind, topic=None, **options):
        client = Client(self.driver, topic or self.name)
        with self.wire(self.broker.address) as wire:
            wire.await_route(client.topic)
        address = self.driver.separator.join(self.broker.grpc_address_list.split(";")[: self.driver.address_count])
        usual = {"address": address, "group": self.name, "filter": "*", **self.credentials}
        with self.driver.opening:
            client.ask("open", kind=kind, **{**usual, **options})
        return client

    @functools.cached_property
    def producer(self):
        return self.open("producer")

    def send(self, body, **fields):
        return self.producer.ask("send", body=body, **fields)

    def dead_letters(self):
        with self.wire(self.broker.broker_address) as wire:
            wire.create_group(f"{self.name}-audit")
            wire.await_route(f"%DLQ%{self.name}")
        return self.open("simple", f"%DLQ%{self.name}", group=f"{self.name}-audit")

    def make_access_key(self):
        secret = uuid.uuid4().hex
        with Wire(self.broker.broker_address) as wire:
            wire.call(AUTH_CREATE_USER, {"username": self.name}, {"password": secret, "userType": "Super"})
        return self.name, secret


def try_feature(shared, driver, feature):
    is_alone = feature.own_broker is not None and shared.kind is Polylog
    with Polylog(feature.own_broker) if is_alone else contextlib.nullcontext(shared.broker_for_signers()) as broker:
        feature(Trial(broker, driver, feature))


def cases_of(shared, name, title, version, parts, command):
    features = {f"rocketmq/{name}/{feature.__name__}": feature for feature in FEATURES if feature.needs <= parts}
    outcomes, started = {}, set()

    def run(case):
        """The first case runs all selected cases. A second try runs alone."""
        if case not in outcomes:
            batch = (features.keys() & shared.selected) - started | {case}
            program = command(shared.program(name))
            started.update(batch)
            with Driver(name, program) as driver, concurrent.futures.ThreadPoolExecutor(len(batch)) as pool:
                for one in batch:
                    outcomes[one] = pool.submit(try_feature, shared, driver, features[one])
        outcomes.pop(case).result()

    return [
        Case(case, title, version, feature.title, functools.partial(run, case), lane=name, peer=feature.peer)
        for case, feature in features.items()
    ]


def cases(shared):
    return [case for client in CLIENTS if shared.includes(client[0]) for case in cases_of(shared, *client)]
