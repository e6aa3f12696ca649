# SPDX-License-Identifier: Apache-2.0
"""Dapr's pub/sub components for Kafka, RabbitMQ and MQTT against the broker, as an ordinary user.

A component gets its address and its consumer id. A case states all further metadata.
"""

import contextlib
import functools
import itertools
import json
import pathlib
import re
import sys

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(1, str(HERE.parent))

from broker import Broker
from case import Case, Refused, Skip, equal, expect, selected, until
from program import Program
from runner import read_arguments, run_or_list

VERSION = re.search(r"components-contrib v(\S+)", (HERE / "go" / "go.mod").read_text())[1]
WAIT_S = 90
TOPIC = "orders"
IDS = [f"{number:03}" for number in range(50)]
PROBE = "probe"


class Dapr:
    """One broker and one driver. Each instance of an application is a component of its own."""

    def __init__(self, broker, program, component):
        self.broker, self.program, self.component = broker, program, component
        self.probes = itertools.count()
        self.open("publisher")

    def open(self, name, application=None, component=None, **more):
        component = component or self.component
        address = {
            "kafka": {"brokers": self.broker.served_at("kafka"), "authType": "none"},
            "rabbitmq": {"connectionString": f"amqp://{self.broker.served_at('amqp')}"},
            "mqtt3": {"url": f"tcp://{self.broker.served_at('mqtt')}"},
        }[component]
        metadata = {**address, "consumerID": application or name, **more}
        self.program.ask("open", name=name, component=component, metadata=metadata)

    def subscribe(self, name, topic=TOPIC, **fields):
        self.program.ask("subscribe", name=name, topic=topic, **fields)

    def start(self, *names, application=None, metadata=None, **fields):
        for name in names:
            self.open(name, application, **(metadata or {}))
            self.subscribe(name, **fields)
        self.await_subscriptions(*names)

    def await_subscriptions(self, *names):
        """A component subscribes in the background, and only a delivery shows that the subscription has begun."""
        began = f"{PROBE}-{next(self.probes)}-"

        def is_heard():
            # A component refuses to publish while it reconnects.
            with contextlib.suppress(Refused):
                self.publish([f"{began}{next(self.probes)}"])
            return all(any(event["id"].startswith(began) for event in self.events(name)) for name in names)

        until(is_heard, WAIT_S, f"{names} receive events")

    def restart_broker(self):
        self.broker.kill()
        self.broker.start()

    def publish(self, ids, **fields):
        self.program.ask("publish", name="publisher", topic=TOPIC, ids=ids, **fields)

    def events(self, name):
        return self.program.ask("look", name=name)["events"]

    def ids(self, *names):
        return [event["id"] for name in names for event in self.events(name) if not event["id"].startswith(PROBE)]

    def receives(self, wanted, *names):
        until(lambda: len(self.ids(*names)) >= len(wanted), WAIT_S, lambda: f"{names} got only {self.ids(*names)}")
        equal(sorted(self.ids(*names)), sorted(wanted), f"the events of {names}")


def fan_out(dapr):
    """Each application gets every event"""
    dapr.start("billing", "shipping")
    dapr.publish(IDS)
    for name in ("billing", "shipping"):
        dapr.receives(IDS, name)
    event = next(event for event in dapr.events("billing") if event["id"] == IDS[0])
    equal((event["source"], event["topic"], event["data"]), ("shop", TOPIC, {"order": IDS[0]}), "the envelope")


def instances(dapr):
    """The instances of one application share the events"""
    if dapr.component == "kafka":
        dapr.broker.operate("PUT", f"topics/{TOPIC}", {"partition_count": 4})
    # MQTT's consumer id is the client id, so its instances share a subscription instead.
    shared = {"topic": f"$share/billing/{TOPIC}"} if dapr.component == "mqtt3" else {"application": "billing"}
    dapr.start("one", "two", **shared)
    dapr.publish(IDS)
    # Dapr's MQTT component can register a shared subscription's handler twice, so one instance may repeat an event.
    until(lambda: set(dapr.ids("one", "two")) == set(IDS), WAIT_S, "the instances get all events")
    one, two = (set(dapr.ids(name)) for name in ("one", "two"))
    expect(one and two and one.isdisjoint(two), f"the instances got {one} and {two}")


def order(dapr):
    """The events of one partition key stay in order"""
    dapr.broker.operate("PUT", f"topics/{TOPIC}", {"partition_count": 4})
    dapr.start("billing")
    dapr.publish(IDS, metadata={"partitionKey": "ann"})
    dapr.receives(IDS, "billing")
    equal(dapr.ids("billing"), IDS, "the order")


def bulk(dapr):
    """Bulk publishing and bulk subscriptions"""
    dapr.start("billing", bulk=True)
    dapr.publish(IDS, bulk=True)
    dapr.receives(IDS, "billing")


def retry(dapr):
    """An event whose handler fails comes again"""
    dapr.start("billing", fails=IDS[0], metadata={"requeueInFailure": "true"} if dapr.component == "rabbitmq" else {})
    dapr.publish(IDS[:1])
    if dapr.component == "mqtt3":
        # MQTT repeats an unacknowledged message only on the session's next connection.
        dapr.receives(IDS[:1], "billing")
        dapr.restart_broker()
    dapr.receives(IDS[:1] * 2, "billing")


def dead_letter(dapr):
    """With `enableDeadLetter`, an event whose handler fails becomes a dead letter"""
    dapr.start("billing", fails=IDS[0], metadata={"enableDeadLetter": "true"})
    dapr.publish(IDS)
    dapr.receives(IDS, "billing")
    look = functools.partial(dapr.broker.nodes[0].operate, "GET", f"queues/dlq-billing-{TOPIC}/messages/0")
    until(lambda: dapr.broker.nodes[0].operate("GET", f"queues/dlq-billing-{TOPIC}")["ready"], WAIT_S, "a dead letter")
    equal(json.loads(look()["message"]["value"]["data"])["id"], IDS[0], "the dead letter's event")


def absence(dapr):
    """An application that returns gets the events that it has missed"""
    metadata = {"deletedWhenUnused": "false"} if dapr.component == "rabbitmq" else {}
    dapr.program.ask("close", name="publisher")
    dapr.open("publisher", **metadata)
    dapr.start("billing", metadata=metadata)
    dapr.program.ask("close", name="billing")
    dapr.publish(IDS)
    dapr.open("billing", **metadata)
    dapr.subscribe("billing")
    if dapr.component == "mqtt3":
        # The component connects before it has a handler. It ignores the earliest messages until its next connection.
        dapr.restart_broker()
    until(lambda: set(dapr.ids("billing")) == set(IDS), WAIT_S, "the missed events arrive")


def kill(dapr):
    """Publishers and subscribers go on after kill -9 of the broker"""
    dapr.start("billing")
    dapr.restart_broker()
    dapr.await_subscriptions("billing")
    dapr.publish(IDS)
    dapr.receives(IDS, "billing")


def across(dapr):
    """The MQTT component receives the events of this component"""
    if dapr.component == "kafka":
        dapr.broker.operate("PUT", f"topics/{TOPIC}", {})
    else:
        dapr.program.ask("close", name="publisher")
        dapr.open("publisher", exchangeKind="topic")
        dapr.publish([PROBE])
    dapr.open("device", component="mqtt3")
    dapr.subscribe("device", f"{TOPIC}/#")
    dapr.await_subscriptions("device")
    dapr.publish(IDS)
    dapr.receives(IDS, "device")


COMMON = [fan_out, instances, retry, absence, kill]
FEATURES = {"kafka": [*COMMON, order, bulk, across], "rabbitmq": [*COMMON, dead_letter, across], "mqtt3": COMMON}


def run(given, component, feature):
    paths, absent = (dict(it.split("=", 1) for it in pairs) for pairs in (given.paths, given.absent))
    if "components" in absent:
        raise Skip(absent["components"])
    with Broker() as broker, contextlib.closing(Program([paths["components"]], "Dapr")) as program:
        feature(Dapr(broker.demoted(), program, component))


if __name__ == "__main__":
    given = read_arguments(__doc__)
    cases = [
        Case(f"dapr/{name}/{it.__name__}", name, VERSION, it.__doc__, functools.partial(run, given, name, it))
        for name, features in FEATURES.items()
        for it in features
    ]
    run_or_list(selected(cases, given.only), given)
