# SPDX-License-Identifier: Apache-2.0
"""Confluent's Python serializers with default settings, as a producer and a consumer with the least rights."""

import json

from api import Registry, add_user, record
from case import equal, expect
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka import schema_registry as sr
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory, text_format, timestamp_pb2

IN_HEADER = {"schema.id.serializer": sr.header_schema_id_serializer}


class Pipe:
    """A topic, a user who may only write that topic, and a user who may only read that topic."""

    def __init__(self, broker, topic):
        self.broker, self.topic, self.count = broker, topic, 0
        broker.operate("PUT", f"topics/{topic}", {"partition_count": 1})
        self.writer = add_user(broker, f"{topic}-writer", write=f"^{topic}$")
        self.reader = add_user(broker, f"{topic}-reader", read=f"^{topic}$")
        self.writing, self.reading = self.client(self.writer, 0, "rocketmq"), self.client(self.reader, -1, "http")

    def client(self, login, node, door):
        url = Registry(self.broker.nodes[node], door).url
        return sr.SchemaRegistryClient({"url": url, "basic.auth.user.info": login})

    def settings(self, login):
        user, password = login.split(":")
        return {
            "bootstrap.servers": self.broker.address,
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "PLAIN",
            "sasl.username": user,
            "sasl.password": password,
        }

    def carry(self, serialize, value, deserialize, shown):
        """Returns the value that the consumer gets. The broker must decode the record as `shown`."""
        context = SerializationContext(self.topic, MessageField.VALUE, [])
        producer, errors = Producer(self.settings(self.writer)), []
        body = serialize(value, context)
        producer.produce(self.topic, body, headers=context.headers, on_delivery=lambda error, _: errors.append(error))
        producer.flush(60)
        equal(errors, [None], "the delivery")
        consumer = Consumer({**self.settings(self.reader), "group.id": self.topic, "enable.auto.commit": False, "fetch.wait.max.ms": 10})
        consumer.assign([TopicPartition(self.topic, 0, self.count)])
        message = consumer.poll(60)
        consumer.close()
        expect(message and not message.error(), "the consumer gets the record")
        stored = self.broker.nodes[-1].operate("GET", f"topics/{self.topic}/records/{self.count}")["message"]
        equal(json.loads(stored["value"]["decoded"]["json"]), shown, "the decoded record")
        self.count += 1
        return deserialize(message.value(), SerializationContext(self.topic, MessageField.VALUE, message.headers()))


def refused(status, call):
    try:
        call()
    except SchemaRegistryError as error:
        return equal(error.http_status_code, status, "the status")
    raise AssertionError(f"the registry does not answer {status}")


def without_credentials(broker):
    client = sr.SchemaRegistryClient({"url": Registry(broker.nodes[0], "rocketmq").url})
    context = SerializationContext("plain", MessageField.VALUE)
    body = AvroSerializer(client, record("id")["schema"])({"id": "a"}, context)
    client.clear_caches()
    equal(AvroDeserializer(client)(body, context), {"id": "a"}, "the value")
    equal(client.get_versions("plain-value"), [1], "the versions")
    equal(client.set_compatibility("plain-value", "FULL"), {"compatibility": "FULL"}, "the change")
    equal(client.get_compatibility("plain-value"), "FULL", "the level")
    expect(not client.test_compatibility("plain-value", sr.Schema(record("other")["schema"], "AVRO")), "a refusal")
    equal(client.delete_subject("plain-value"), [1], "the deleted versions")


def avro(broker):
    pipe, old, new = Pipe(broker, "avro"), record("id")["schema"], record("id", "note?")["schema"]
    # The deserializer refuses a value of under six bytes, even with the id in a header.
    first, second = {"id": "a"}, {"id": "b", "note": "note"}
    got = pipe.carry(AvroSerializer(pipe.writing, old), first, AvroDeserializer(pipe.reading, new), first)
    equal(got, {"id": "a", "note": ""}, "an old record for a new reader")
    got = pipe.carry(AvroSerializer(pipe.writing, new, conf=IN_HEADER), second, AvroDeserializer(pipe.reading), second)
    equal(got, second, "a record with its guid in a header")
    context = SerializationContext("avro", MessageField.VALUE)
    latest = {"auto.register.schemas": False, "use.latest.version": True}
    equal(AvroSerializer(pipe.reading, conf=latest)(second, context)[5:], b"\x02b\x08note", "the latest version's body")
    refused(409, lambda: AvroSerializer(pipe.writing, record("must")["schema"])({"must": ""}, context))
    refused(403, lambda: AvroSerializer(pipe.reading, record("id", "more?")["schema"])(first, context))
    refused(403, lambda: AvroSerializer(pipe.writing, old)(first, SerializationContext("other", MessageField.VALUE)))


def avro_by_record_name(broker):
    pipe = Pipe(broker, "named")
    pipe.writing.register_schema("shop.Address", sr.Schema(record("city", name="shop.Address")["schema"], "AVRO"))
    text = json.dumps({"type": "record", "name": "shop.Parcel", "fields": [{"name": "to", "type": "shop.Address"}]})
    schema, value = sr.Schema(text, "AVRO", [sr.SchemaReference("shop.Address", "shop.Address", 1)]), {"to": {"city": "Oslo"}}
    for strategy in (sr.record_subject_name_strategy, sr.topic_record_subject_name_strategy):
        conf = {"subject.name.strategy": strategy}
        got = pipe.carry(AvroSerializer(pipe.writing, schema, conf=conf), value, AvroDeserializer(pipe.reading, conf=conf), value)
        equal(got, value, strategy.__name__)
    equal(len(pipe.reading.get_referenced_by("shop.Address", 1)), 1, "the referring schemas")
    Registry(broker.nodes[0]).refuses("DELETE /subjects/shop.Address", 42206)


def json_schema(broker):
    pipe = Pipe(broker, "json")
    pipe.writing.register_schema("cents.json", sr.Schema('{"type": "integer", "minimum": 0}', "JSON"))
    base = {"$schema": "http://json-schema.org/draft-07/schema#", "title": "Price", "type": "object", "additionalProperties": False}

    def schema(**more):
        text = json.dumps({**base, "properties": {"cents": {"$ref": "cents.json"}, **more}})
        return sr.Schema(text, "JSON", [sr.SchemaReference("cents.json", "cents.json", 1)])

    for writer, conf, value in (
        (schema(), None, {"cents": 5}),
        (schema(note={"type": "string"}), IN_HEADER, {"cents": 6, "note": "n"}),
    ):
        reader = JSONDeserializer(None, schema_registry_client=pipe.reading)
        equal(pipe.carry(JSONSerializer(writer, pipe.writing, conf=conf), value, reader, value), value, "the value")
    refused(409, lambda: pipe.writing.register_schema("json-value", schema(note={"type": "integer"})))


MONEY = 'name: "money.proto" package: "shop" syntax: "proto3" message_type { name: "Money" %s }'
SALE = """name: "sale.proto" package: "shop" syntax: "proto3"
    dependency: "money.proto" dependency: "google/protobuf/timestamp.proto"
    message_type { name: "Other" } message_type { name: "Sale" %s }"""


def sale_class(*more):
    """Builds the class that `protoc` would generate. The sale is the file's second message."""

    def field(name, number, kind):
        kind = f'type: TYPE_MESSAGE type_name: "{kind}"' if "." in kind else f"type: TYPE_{kind}"
        return f'field {{ name: "{name}" number: {number} label: LABEL_OPTIONAL {kind} }}'

    pool = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(timestamp_pb2.DESCRIPTOR.serialized_pb)
    fields = [("price", 1, ".shop.Money"), ("at", 2, ".google.protobuf.Timestamp"), *more]
    for text in (MONEY % field("cents", 1, "INT32"), SALE % " ".join(field(*each) for each in fields)):
        pool.AddSerializedFile(text_format.Parse(text, descriptor_pb2.FileDescriptorProto()).SerializeToString())
    return message_factory.GetMessageClass(pool.FindMessageTypeByName("shop.Sale"))


def protobuf(broker):
    pipe = Pipe(broker, "protobuf")
    for sale, conf, more in ((sale_class(), None, {}), (sale_class(("note", 3, "STRING")), IN_HEADER, {"note": "n"})):
        value = sale(price={"cents": 5}, at={"seconds": 86400}, **more)
        shown = {"price": {"cents": 5}, "at": "1970-01-02T00:00:00Z", **more}
        got = pipe.carry(ProtobufSerializer(sale, pipe.writing, conf), value, ProtobufDeserializer(sale, None, pipe.reading), shown)
        equal(got.SerializeToString(), value.SerializeToString(), "the value")
    it = Registry(broker.nodes[0])
    latest = it.ok("GET /subjects/protobuf-value/versions/latest")
    expect("string note = 3;" in latest["schema"], "the registry shows a descriptor as text")
    as_text = {name: latest[name] for name in ("schema", "schemaType", "references")}
    it.gives("POST /subjects/protobuf-value", {"version": 2}, as_text)
    context, breaking = SerializationContext("protobuf", MessageField.VALUE), sale_class(("note", 3, "DOUBLE"))
    refused(409, lambda: ProtobufSerializer(breaking, pipe.writing)(breaking(), context))
