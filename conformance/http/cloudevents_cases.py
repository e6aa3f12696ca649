# SPDX-License-Identifier: Apache-2.0
"""A CloudEvent keeps its attributes between any two protocols, in each mode and on each path.

```text
path          writers                                        readers
topic         all; MQTT through a recording                  all, with streams of events, share groups and /v1
queue         HTTP and AMQP; the others through bindings     HTTP and AMQP
retained      MQTT; the others through a topic of commands   MQTT 3 and 5
dead letter   all                                            all
delay         all but Kafka, which has no delay              all
```
Source: docs/user/cloudevents.md.
"""

import contextlib
import functools
import importlib.metadata
import json
import pathlib

import pika

import bindings
from bindings import WAIT_S
from case import equal, expect
from program import Program


WRITERS = ("http", "kafka", "amqp", "mqtt", "grpc", "remoting")
READERS = ("http_group", "http_stream", "kafka", "share_group", "grpc", "remoting", "operator")


def with_clients(case):
    @functools.wraps(case)
    def run(fixture):
        with bindings.Clients(fixture.broker) as clients:
            case(fixture, clients)

    return run


def topic(fixture, suffix=""):
    """Creates a topic that also records MQTT's messages, with the events' partition key as their key."""
    name = fixture.name + suffix
    fixture.broker.operate("PUT", f"topics/{name}", {"partition_count": 1})
    fixture.broker.operate("POST", "mqtt/recordings", {"filter": f"devices/{name}/#", "topic": name, "key": "3"})
    return bindings.Target(name, name, f"devices/{name}/{bindings.KEY}")


def write(clients, target, writers=WRITERS):
    return [name for writer in writers for name in getattr(clients, f"write_{writer}")(target)]


def check(reader, events, names):
    equal(sorted(event.get("id", "") for event in events), sorted(names), f"the events of {reader}")
    for event in events:
        wanted = {**bindings.ATTRIBUTES, "id": event["id"], "data": bindings.DATA}
        wrong = {name: event.get(name) for name in event.keys() | wanted.keys() if event.get(name) != wanted.get(name)}
        equal(wrong, {}, f"the changed attributes from {event['id']} to {reader}")


def everyone_reads(clients, name, fill, *filters):
    """`fill` brings the events into the topic `name`, and returns their ids. `filters` replace the usual ones of MQTT."""
    # A recorded message does not return to MQTT, so a device also subscribes to the publishers' own names.
    filters = filters or (f"{name}/#", f"devices/{name}/#")
    devices = {version: clients.mqtt(version, *filters) for version in (3, 5)}
    queue = clients.bound_queue(name)
    names = fill()
    check("AMQP", clients.read_amqp(queue, len(names)), names)
    for version, device in devices.items():
        check(f"MQTT {version}", bindings.read_mqtt(device, len(names)), names)
    for reader in READERS:
        check(reader, getattr(clients, f"read_{reader}")(name, len(names)), names)


@with_clients
def through_a_topic(fixture, clients):
    """An event keeps its attributes between any two protocols, through a topic"""
    target = topic(fixture)
    everyone_reads(clients, target.topic, lambda: write(clients, target))


@with_clients
def through_a_queue(fixture, clients):
    """An event keeps its attributes through a queue"""
    target = topic(fixture)
    for reader in ("amqp", "http"):
        target.queue = clients.bound_queue(target.topic)
        target.mqtt_name = f"direct/{target.queue}"
        clients.channel.queue_bind(target.queue, "amq.topic", f"direct.{target.queue}.#")
        names = write(clients, target)
        read = clients.read_amqp if reader == "amqp" else lambda name, count: clients.read_http(f"queues/{name}", count)
        check(reader, read(target.queue, len(names)), names)


@with_clients
def retained(fixture, clients):
    """An event keeps its attributes as a retained message"""
    target = topic(fixture)
    target.mqtt_name, target.retain = f"state/{target.topic}", True
    target.headers = {"mqtt-topic": target.mqtt_name + "/{name}", "mqtt-retain": "true"}
    fixture.broker.operate("PUT", f"mqtt/command-topics/{target.topic}", {"filter": f"{target.mqtt_name}/#"})
    live = clients.mqtt(5, f"{target.mqtt_name}/#")
    names = write(clients, target)
    check("a live subscriber", bindings.read_mqtt(live, len(names)), names)
    for version in (3, 5):
        check(f"MQTT {version}", bindings.read_mqtt(clients.mqtt(version, f"{target.mqtt_name}/#"), len(names)), names)


@with_clients
def dead_letters_of_a_queue(fixture, clients):
    """An event keeps its attributes as a dead letter of a queue"""
    target, dead = topic(fixture), topic(fixture, "-dead")
    # MQTT gets dead letters through its own exchange, under their subjects.
    for exchange in (dead.topic, "amq.topic"):
        clients.bound_queue(target.topic, **{"x-message-ttl": 0, "x-dead-letter-exchange": exchange})
    everyone_reads(clients, dead.topic, lambda: write(clients, target), bindings.KEY, "paid", "order/paid")


@with_clients
def dead_letters_of_a_share_group(fixture, clients):
    """An event keeps its attributes as a dead letter of a share group"""
    target, dead = topic(fixture), topic(fixture, "-dead")

    def fill():
        names = write(clients, target)
        clients.share(target.topic, len(names), "REJECT", **{"errors.deadletterqueue.topic.name": dead.topic})
        return names

    everyone_reads(clients, dead.topic, fill)


@with_clients
def delayed(fixture, clients):
    """An event keeps its attributes after a delay"""
    target = topic(fixture)
    target.exchange, target.delay_s = f"{target.topic}-later", 1
    clients.channel.exchange_declare(target.exchange, "x-delayed-message", durable=True, arguments={"x-delayed-type": "topic"})
    clients.channel.exchange_bind(target.topic, target.exchange, "#")
    writers = [writer for writer in WRITERS if writer != "kafka"]
    filters = [f"{name}/#" for name in (target.topic, target.exchange, target.mqtt_name)]
    everyone_reads(clients, target.topic, lambda: write(clients, target, writers), *filters)


@with_clients
def headers_exchange(fixture, clients):
    """A headers exchange matches the events of every protocol by `cloudEvents_type`, also as dead letters"""
    target, exchange = topic(fixture), f"{fixture.name}-headers"
    clients.channel.exchange_declare(exchange, "headers", durable=True)
    queue = clients.bound_queue(exchange, binding={"cloudEvents_type": "order.paid"})
    clients.bound_queue(target.topic, **{"x-message-ttl": 0, "x-dead-letter-exchange": exchange})
    # HTTP stores every mode as binary mode. The other protocols leave structured mode in the body.
    names = [name for name in write(clients, target) if "structured" not in name or name.startswith("http")]
    check("AMQP", clients.read_amqp(queue, len(names)), names)


@with_clients
def own_protocol(fixture, clients):
    """MQTT 5 and AMQP get their own protocol's event as it was published"""
    pairs = [("X-Own", "1"), *bindings.spelled("own", "").items(), ("ce_id", "other"), ("user-ce_id", "x"), ("id", "last")]
    device = clients.mqtt(5, f"own/{fixture.name}")
    bindings.publish(device, f"own/{fixture.name}", b"{}", properties=bindings.mqtt_properties("application/json", pairs))
    equal(device.messages.get(timeout=WAIT_S).properties.UserProperty, pairs, "the user properties")

    target, headers = topic(fixture), {**bindings.spelled("own", "cloudEvents:"), "cloudEvents:count": 5, "subject": "mine"}
    dead = clients.bound_queue("amq.direct", f"{target.topic}-dead", key=target.topic)
    queue = clients.bound_queue(target.topic)
    clients.bound_queue(target.topic, **{"x-message-ttl": 0, "x-dead-letter-exchange": "amq.direct"})
    clients.channel.basic_publish(target.exchange, target.topic, b"{}", pika.BasicProperties(headers=headers))
    for name in (queue, dead):
        [(method, properties, _)] = clients.consume(name, 1)
        seen = [pair for pair in properties.headers.items() if "death" not in pair[0]]
        equal((method.routing_key, seen), (target.topic, list(headers.items())), f"the message in {name}")
    equal(dict(clients.fetch(target.topic, 1)[0].headers())["ce_count"], b"5", "the number for Kafka")


@with_clients
def no_event(fixture, clients):
    """A message that lacks a required attribute keeps its headers"""
    target, three = topic(fixture), {"id": "7", "source": "/s", "type": "t", "region": "eu"}
    queue = clients.bound_queue(target.topic)
    old, new = (clients.mqtt(version, f"{target.topic}/#", target.mqtt_name) for version in (3, 5))
    sent = [{prefix + name: value for name, value in three.items()} for prefix in ("", "ce_", "cloudEvents_")]
    bindings.publish(new, target.mqtt_name, b"0", properties=bindings.mqtt_properties("text/plain", sent[0].items()))
    clients.produce(target.topic, [(None, b"1", sent[1])])
    clients.channel.basic_publish(target.exchange, "", b"2", pika.BasicProperties(headers=sent[2]))

    def check_headers(reader, messages):
        for body, headers in messages:
            equal({name: headers.get(name) for name in sent[int(body)]}, sent[int(body)], f"the headers for {reader}")

    equal(sorted(old.messages.get(timeout=WAIT_S).payload for _ in sent), [b"0", b"1", b"2"], "MQTT 3's payloads")
    messages = [new.messages.get(timeout=WAIT_S) for _ in sent]
    check_headers("MQTT", [(it.payload, dict(it.properties.UserProperty)) for it in messages])
    check_headers("AMQP", [(body, {"type": it.type, **it.headers}) for _, it, body in clients.consume(queue, 3)])
    records = clients.fetch(target.topic, 3)
    check_headers("Kafka", [(it.value(), {name: text.decode("latin-1") for name, text in it.headers()}) for it in records])


@with_clients
def data_and_types(fixture, clients):
    """Binary data, text, no data, and extensions that are numbers survive structured mode"""
    target, least = topic(fixture), {"specversion": "1.0", "source": "/s", "type": "t"}
    events = [
        {**least, "id": "0", "datacontenttype": "image/png", "data_base64": "iVBORwD/"},
        {**least, "id": "1", "datacontenttype": "text/plain", "data": 'two\n"lines"'},
        {**least, "id": "2", "count": 5, "urgent": True, "zip": "01069"},
    ]
    device, batched = clients.mqtt(3, f"{target.topic}/#"), {"content-type": "application/cloudevents-batch+json"}
    clients.post(f"topics/{target.topic}", 202, headers=batched, data=json.dumps(events))
    messages = [device.messages.get(timeout=WAIT_S) for _ in events]
    equal([(it.topic, json.loads(it.payload)) for it in messages], [(f"{target.topic}/t", it) for it in events], "MQTT 3")
    bodies = [record.value() for record in clients.fetch(target.topic, 3)]
    equal(bodies, [b"\x89PNG\0\xff", b'two\n"lines"', b""], "the values for Kafka")


@with_clients
def flawed_events(fixture, clients):
    """A flawed event gets 400 with the reason, and nothing of its batch is stored"""
    target, whole = topic(fixture), json.loads(bindings.structured("good"))
    one, many = ({"content-type": f"application/cloudevents{kind}+json"} for kind in ("", "-batch"))
    binary = {"ce-specversion": "1.0", "ce-id": "7", "ce-source": "/s", "ce-type": "t"}
    requests = [
        (binary | {"ce-subject": "%C0%A0"}, "", "UTF-8"),
        (binary | {"ce-time": "today"}, "", "time"),
        (one, json.dumps({**whole, "data": None}).replace("null", "[" * 100_000 + "]" * 100_000), "nested"),
        (one, json.dumps({**whole, "data_base64": "AA=="}), "data_base64"),
        (one, "{", "JSON"),
        (many, json.dumps([whole, {**whole, "specversion": "2"}]), "specversion"),
    ]
    for name in ("id", "source", "type", "specversion"):
        requests.append(({key: value for key, value in binary.items() if key != f"ce-{name}"}, "", f"attribute {name}"))
        requests.append((one, json.dumps({**whole, name: None}), f"attribute {name}"))
    for headers, body, reason in requests:
        text = clients.post(f"topics/{target.topic}", 400, headers=headers, data=body).text
        expect(reason in text, f"{text} does not mention {reason}")
    clients.post(f"topics/{target.topic}", 415, headers={"content-type": "application/cloudevents+avro"})
    clients.post(f"topics/{target.topic}", 202, headers=binary)
    equal(dict(clients.fetch(target.topic, 1)[0].headers())["ce_id"], b"7", "the first record")


@with_clients
def javascript(fixture, clients):
    """The SDK's emitter reaches its bindings for Kafka and MQTT, and an event from MQTT reaches its HTTP binding"""
    target = topic(fixture)
    # This SDK does not percent-encode, and writes a time with milliseconds.
    sent = {**bindings.ATTRIBUTES, "subject": "100%", "region": "eu", "time": "2026-01-31T08:00:00.000Z"}
    sent |= {"id": "7", "data": bindings.DATA}
    device = clients.mqtt(5, f"{target.topic}/#")
    with contextlib.closing(Program(["node", fixture.path], "the SDK for JavaScript")) as program:

        def check_decoded(binding, message):
            event = program.ask("decode", binding=binding, message=message)["result"]
            equal({name: event.get(name) for name in sent}, sent, f"the event that {binding} decodes")

        for mode in ("binary", "structured"):
            program.ask("emit", url=f"{fixture.url}/topics/{target.topic}", mode=mode, event=sent)
            message = device.messages.get(timeout=WAIT_S)
            check_decoded("MQTT", {"headers": dict(message.properties.UserProperty), "body": json.loads(message.payload)})
        for record in clients.fetch(target.topic, 2):
            headers = {name: value.decode() for name, value in record.headers()}
            check_decoded("Kafka", {"headers": headers, "key": record.key().decode(), "value": record.value().decode()})
        message = program.ask("encode", binding="MQTT", event=sent)["result"]
        pairs = [(name, value) for name, value in message["User Properties"].items() if value is not None]
        properties = bindings.mqtt_properties(message["PUBLISH"]["Content Type"], pairs)
        bindings.publish(device, target.mqtt_name, json.dumps(message["payload"]), properties=properties)
        path = f"topics/{target.topic}/groups/{target.topic}/receive?wait_s=1"
        last = bindings.gather(3, lambda: clients.post(path).json()["messages"])[-1]
        check_decoded("HTTP", {"headers": {"content-type": bindings.STRUCTURED}, "body": json.dumps(last["event"])})


def cases(shared):
    version = importlib.metadata.version("cloudevents")
    quick = [through_a_topic, retained, own_protocol, no_event, data_and_types, flawed_events]
    long = [through_a_queue, dead_letters_of_a_queue, dead_letters_of_a_share_group, delayed, headers_exchange]
    pins = json.loads((pathlib.Path(__file__).parent / "node-events" / "package.json").read_text())["dependencies"]
    return [
        *shared.cases("cloudevents", version, quick),
        *shared.cases("cloudevents", version, long, is_long=True),
        *shared.cases("cloudevents-js", pins["cloudevents"], [javascript], installed="cloudevents-js"),
    ]
