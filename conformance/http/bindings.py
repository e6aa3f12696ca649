# SPDX-License-Identifier: Apache-2.0
"""One CloudEvent, and the writers and readers of each protocol's binding.

The SDK encodes and decodes HTTP, Kafka and structured mode. The SDK has no binding for MQTT or RocketMQ.
A writer sends the event once in each of its modes, and the event's `id` names the writer and the mode.
"""

import contextlib
import dataclasses
import datetime
import functools
import importlib.util
import itertools
import json
import pathlib
import queue
import re
import struct
import time

import confluent_kafka
import paho.mqtt.client as paho
import pika
import requests
from cloudevents.core.bindings import http, kafka, rabbitmq
from cloudevents.core.formats.json import JSONFormat
from cloudevents.core.v1.event import CloudEvent
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

import paho_loop
from case import equal, expect
from shared import SECRET, USER

WAIT_S = 60
STRUCTURED = "application/cloudevents+json"
KEY = "ann"
TIME = "2026-01-31T08:00:00Z"
ATTRIBUTES = {
    "specversion": "1.0",
    "source": "https://shop.example/tills?number=1",
    "type": "order.paid",
    "subject": 'Käse 100% "€"',
    "time": TIME,
    "datacontenttype": "application/json",
    "dataschema": "https://shop.example/order.json",
    "partitionkey": KEY,
    "region": "华东",
}
DATA = {"total": 12.5, "items": ["奶酪"]}
BODY = json.dumps(DATA).encode()


def event(name):
    return CloudEvent({**ATTRIBUTES, "id": name, "time": datetime.datetime.fromisoformat(TIME)}, DATA)


def structured(name):
    return JSONFormat().write(event(name))


def spelled(name, prefix):
    """The headers of binary mode, without the content type."""
    return {prefix + key: value for key, value in {**ATTRIBUTES, "id": name}.items() if key != "datacontenttype"}


def described(decoded):
    """An event of the SDK as its attributes in text, and `data`."""
    attributes = decoded.get_attributes()
    return {**attributes, "time": attributes["time"].isoformat().replace("+00:00", "Z"), "data": decoded.get_data()}


def decoded(content_type, headers, body, prefix):
    """Reads either mode, and knows only the attributes that have `prefix`."""
    if content_type == STRUCTURED:
        return described(JSONFormat().read(None, body))
    names = [name for name, _ in headers if re.fullmatch(f"{prefix}[a-z0-9]+", name)]
    equal(dict(headers).get(f"{prefix}datacontenttype", content_type), content_type, "the repeated content type")
    equal(len(set(names)), len(names), f"the count of distinct attributes among {names}")
    attributes = {name.removeprefix(prefix): value for name, value in headers if name in names}
    return {**attributes, "datacontenttype": content_type, "data": json.loads(body)}


def gather(count, poll):
    """Calls `poll` until its lists hold `count` messages."""
    found, end = [], time.monotonic() + WAIT_S
    while len(found) < count:
        expect(time.monotonic() < end, lambda: f"only {len(found)} of {count} messages came: {[it.get('id') for it in found if isinstance(it, dict)]}")
        found += poll()
    return found


@dataclasses.dataclass
class Target:
    """The destination of a write. Each protocol has its own name for one stream of events."""

    topic: str
    exchange: str
    mqtt_name: str
    # AMQP and HTTP write to this queue instead.
    queue: str = ""
    delay_s: int = 0
    retain: bool = False
    # Further headers, for the protocols that have any.
    headers: dict = dataclasses.field(default_factory=dict)


class Clients(contextlib.ExitStack):
    """The clients of one case, which end with this object."""

    def __init__(self, broker):
        super().__init__()
        self.broker, self.numbers = broker, itertools.count()

    def fresh(self, name):
        return f"{name}-{next(self.numbers)}"

    # HTTP

    @functools.cached_property
    def web(self):
        session = self.enter_context(requests.Session())
        session.auth = USER, SECRET
        return session

    def post(self, path, status=200, **request):
        answer = self.web.post(f"{self.broker.url}/{path}", timeout=WAIT_S, **request)
        equal(answer.status_code, status, f"the status of {path} with {answer.text}")
        return answer

    def write_http(self, to):
        messages = {
            "http binary": http.to_binary_event(event("http binary")),
            "http structured": http.to_structured_event(event("http structured")),
            "http batched": http.HTTPMessage(
                {"content-type": "application/cloudevents-batch+json"}, b"[%s]" % structured("http batched")
            ),
        }
        path, query = f"queues/{to.queue}" if to.queue else f"topics/{to.topic}", {"delay_s": to.delay_s or None}
        for name, message in messages.items():
            more = {f"polylog-header-{header}": value for header, value in self.more(to, name).items()}
            self.post(path, 202, params=query, headers=message.headers | more, data=message.body)
        return list(messages)

    def read_http(self, path, count):
        def poll():
            return self.post(f"{path}/receive", params={"count": 100, "wait_s": 1}).json()["messages"]

        return [described(JSONFormat().read(None, json.dumps(one["event"]))) for one in gather(count, poll)]

    def read_http_group(self, topic, count):
        return self.read_http(f"topics/{topic}/groups/{self.fresh(topic)}", count)

    def read_http_stream(self, topic, count):
        with self.web.get(f"{self.broker.url}/topics/{topic}/events?from=start", stream=True, timeout=WAIT_S) as answer:
            lines = (line.removeprefix(b"data:") for line in answer.iter_lines() if line.startswith(b"data:"))
            messages = [json.loads(line) for line in itertools.islice(lines, count)]
        return [described(JSONFormat().read(None, json.dumps(one["event"]))) for one in messages]

    # Kafka

    @property
    def kafka_settings(self):
        return {"bootstrap.servers": self.broker.served_at("kafka")}

    def produce(self, topic, records):
        producer, errors = confluent_kafka.Producer(self.kafka_settings), []
        for key, value, headers in records:
            producer.produce(topic, value, key, headers=headers, on_delivery=lambda error, _: errors.append(error))
        producer.flush(WAIT_S)
        equal(errors, [None] * len(records), "the errors of Kafka's producer")

    def write_kafka(self, to):
        encoders = {"kafka binary": kafka.to_binary_event, "kafka structured": kafka.to_structured_event}
        messages = {name: encode(event(name)) for name, encode in encoders.items()}
        self.produce(to.topic, [(it.key, it.value, it.headers | self.more(to, name)) for name, it in messages.items()])
        return list(messages)

    def fetch(self, topic, count):
        with contextlib.closing(confluent_kafka.Consumer({**self.kafka_settings, "group.id": topic})) as consumer:
            consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0)])
            return gather(count, lambda: consumer.consume(count, 0.2))

    def read_kafka(self, topic, count):
        return list(map(of_kafka, self.fetch(topic, count)))

    def share(self, topic, count, verdict="ACCEPT", **settings):
        group, admin = self.fresh(topic), AdminClient(self.kafka_settings)
        settings["share.auto.offset.reset"] = "earliest"
        entries = [ConfigEntry(*pair, incremental_operation=AlterConfigOpType.SET) for pair in settings.items()]
        [changed] = admin.incremental_alter_configs([ConfigResource("group", group, incremental_configs=entries)]).values()
        changed.result(WAIT_S)
        explicit = {"group.id": group, "share.acknowledgement.mode": "explicit", "log_level": 3}
        with confluent_kafka.ShareConsumer(self.kafka_settings | explicit) as consumer:
            consumer.subscribe([topic])

            def poll():
                records = list(consumer.poll(0.2))
                for record in records:
                    consumer.acknowledge(record, getattr(confluent_kafka.AcknowledgeType, verdict))
                consumer.commit_sync()
                return records

            return gather(count, poll)

    def read_share_group(self, topic, count):
        return list(map(of_kafka, self.share(topic, count)))

    # AMQP

    @functools.cached_property
    def channel(self):
        connection = pika.BlockingConnection(pika.URLParameters(f"amqp://{self.broker.served_at('amqp')}?heartbeat=0"))
        channel = self.enter_context(connection).channel()
        channel.confirm_delivery()
        return channel

    def bound_queue(self, exchange, name=None, key="#", binding=None, **arguments):
        name = self.channel.queue_declare(name or self.fresh(exchange), durable=True, arguments=arguments).method.queue
        self.channel.queue_bind(name, exchange, key, binding)
        return name

    def write_amqp(self, to):
        typed = {"cloudEvents_time": datetime.datetime.fromisoformat(TIME)}
        messages = {
            "amqp cloudEvents_": ("application/json", spelled("amqp cloudEvents_", "cloudEvents_") | typed, BODY),
            "amqp cloudEvents:": ("application/json", spelled("amqp cloudEvents:", "cloudEvents:"), BODY),
            "amqp ce-": ("application/json", rabbitmq.to_binary_event(event("amqp ce-")).headers, BODY),
            "amqp structured": (STRUCTURED, {}, structured("amqp structured")),
        }
        for name, (content_type, headers, body) in messages.items():
            delay = {"x-delay": to.delay_s * 1000} if to.delay_s else {}
            # AMQP's own `type` must not pass for the attribute.
            properties = pika.BasicProperties(content_type, headers=headers | delay | self.more(to, name), type="own")
            # In structured mode, only the routing key can give the record the event's key.
            key = KEY if content_type == STRUCTURED else "paid"
            self.channel.basic_publish("" if to.queue else to.exchange, to.queue or key, body, properties)
        return list(messages)

    def consume(self, name, count):
        deliveries = self.channel.consume(name, auto_ack=True, inactivity_timeout=0.2)
        found = gather(count, lambda: [one for one in [next(deliveries)] if one[0]])
        self.channel.cancel()
        return found

    def read_amqp(self, name, count):
        """A message from AMQP keeps its publisher's prefix and types."""
        events = []
        for _, properties, body in self.consume(name, count):
            headers, prefix = properties.headers or {}, "cloudEvents_"
            for own in ("cloudEvents:", "ce-"):
                prefix = own if headers.get(f"{own}id") == f"amqp {own}" else prefix
            if headers.get("cloudEvents_id") == "amqp cloudEvents_":
                headers["cloudEvents_time"] = headers["cloudEvents_time"].strftime("%FT%TZ")
            events.append(decoded(properties.content_type, headers.items(), body, prefix))
        return events

    # MQTT

    def mqtt(self, version, *filters):
        """Returns a client, whose `messages` is a queue."""
        protocol = {3: paho.MQTTv311, 5: paho.MQTTv5}[version]
        client, answers = paho.Client(paho.CallbackAPIVersion.VERSION2, protocol=protocol), queue.Queue()
        client.messages = queue.Queue()
        client.on_connect = client.on_subscribe = lambda *answer: answers.put(answer)
        client.on_message = lambda _client, _data, message: client.messages.put(message)
        host, port = self.broker.served_at("mqtt").rsplit(":", 1)
        client.connect(host, int(port))
        client.loop_start()
        self.callback(paho_loop.close, client)
        answers.get(timeout=WAIT_S)
        for subscription in filters:
            client.subscribe(subscription, qos=1)
            answers.get(timeout=WAIT_S)
        return client

    def write_mqtt(self, to):
        old, new = self.mqtt(3), self.mqtt(5)
        messages = {
            "mqtt5 binary": (new, BODY, mqtt_properties("application/json", spelled("mqtt5 binary", "").items())),
            "mqtt5 structured": (new, structured("mqtt5 structured"), mqtt_properties(STRUCTURED, [])),
            "mqtt3 structured": (old, structured("mqtt3 structured"), None),
        }
        for name, (client, payload, properties) in messages.items():
            topic = (f"$delayed/{to.delay_s}/" if to.delay_s else "") + f"{to.mqtt_name}/{name}"
            publish(client, topic, payload, retain=to.retain, properties=properties)
        return list(messages)

    # RocketMQ

    def grpc(self, kind, *arguments, **more):
        import rocketmq
        import rocketmq_loop  # noqa: F401

        credentials = rocketmq.Credentials(USER, SECRET)
        configuration = rocketmq.ClientConfiguration(self.broker.served_at("rocketmq"), credentials, request_timeout=WAIT_S)
        client = getattr(rocketmq, kind)(configuration, *arguments, **more)
        client.startup()
        self.callback(client.shutdown)
        return client

    def rocketmq_messages(self, client, to):
        binary, whole = f"{client} binary", f"{client} structured"
        yield binary, {"content-type": "application/json", **spelled(binary, "ce_"), **self.more(to, binary)}, BODY
        yield whole, {"content-type": STRUCTURED, **self.more(to, whole)}, structured(whole)

    def write_grpc(self, to):
        import rocketmq

        producer, names = self.grpc("Producer", (to.topic,)), []
        for name, properties, body in self.rocketmq_messages("grpc", to):
            message = rocketmq.Message()
            message.topic, message.tag, message.body = to.topic, "paid", body
            message.properties.update(properties)
            if to.delay_s:
                message.delivery_timestamp = int(time.time()) + to.delay_s + 1
            producer.send(message)
            names.append(name)
        return names

    def read_grpc(self, topic, count):
        import rocketmq

        consumer = self.grpc("SimpleConsumer", self.fresh(topic), {topic: rocketmq.FilterExpression()}, await_duration=5)
        return [of_rocketmq(it.properties, it.body) for it in gather(count, lambda: consumer.receive(32, 600) or [])]

    @functools.cached_property
    def remoting(self):
        """The clients of Remoting need a JVM or a C++ library, so RocketMQ's suite lends its raw connection."""
        source = importlib.util.spec_from_file_location("remoting", pathlib.Path(__file__).parents[1] / "rocketmq/wire.py")
        module = importlib.util.module_from_spec(source)
        source.loader.exec_module(module)
        return self.enter_context(module.Wire(self.broker.served_at("rocketmq"), user=(USER, SECRET)))

    def write_remoting(self, to):
        send_message, names = 10, []
        for name, properties, body in self.rocketmq_messages("remoting", to):
            properties |= {"TAGS": "paid"}
            properties |= {"TIMER_DELAY_SEC": to.delay_s} if to.delay_s else {}
            text = "".join(f"{key}\x01{value}\x02" for key, value in properties.items())
            fields = {"producerGroup": "shop", "topic": to.topic, "queueId": 0, "properties": text}
            self.remoting.call(send_message, {**fields, "sysFlag": 0, "flag": 0, "bornTimestamp": 0}, body)
            names.append(name)
        return names

    def read_remoting(self, topic, count):
        pull_message, suspends, body_length_at, found = 11, 2, 84, []
        fields = {"consumerGroup": self.fresh(topic), "topic": topic, "queueId": 0, "maxMsgNums": 32, "subscription": "*"}
        while len(found) < count:
            position = {"queueOffset": len(found), "sysFlag": suspends | 4, "suspendTimeoutMillis": WAIT_S * 1000}
            _, rest = self.remoting.call(pull_message, fields | position)
            while rest:
                size, body_bytes = struct.unpack_from(f">I{body_length_at - 4}xI", rest)
                body, tail = rest[body_length_at + 4 :][:body_bytes], rest[body_length_at + 4 + body_bytes : size]
                pairs = tail[1 + tail[0] + 2 :].decode().split("\x02")
                found.append(of_rocketmq(dict(pair.split("\x01") for pair in pairs if pair), body))
                rest = rest[size:]
        return found

    # /v1

    def read_operator(self, topic, count):
        look = functools.partial(self.broker.nodes[0].operate, "GET")
        return [{**look(f"topics/{topic}/records/{at}?partition=0")["message"]["event"], "data": DATA} for at in range(count)]

    @staticmethod
    def more(to, name):
        return {header: value.format(name=name) for header, value in to.headers.items()}


def of_kafka(record):
    # The SDK takes every header for text, but a head's reserved header and AMQP's numbers are binary.
    headers = {name: value for name, value in record.headers() if name.startswith(("ce_", "content-type"))}
    return described(kafka.from_kafka_event(kafka.KafkaMessage(headers, record.key(), record.value())))


def of_rocketmq(properties, body):
    return decoded(properties.get("content-type"), properties.items(), body, "ce_")


def mqtt_properties(content_type, pairs):
    properties = Properties(PacketTypes.PUBLISH)
    properties.ContentType = content_type
    for pair in pairs:
        properties.UserProperty = pair
    return properties


def publish(client, topic, payload, **more):
    sent = client.publish(topic, payload, qos=1, **more)
    sent.wait_for_publish(WAIT_S)
    expect(sent.is_published(), f"no PUBACK for {topic}")


def read_mqtt(client, count):
    def read(message):
        if client.protocol != paho.MQTTv5:
            return decoded(STRUCTURED, [], message.payload, "")
        return decoded(message.properties.ContentType, getattr(message.properties, "UserProperty", []), message.payload, "")

    def poll():
        with contextlib.suppress(queue.Empty):
            return [read(client.messages.get(timeout=0.2))]
        return []

    return gather(count, poll)
