# SPDX-License-Identifier: Apache-2.0
"""Every way into the broker, each with a stock client. A door returns true if a user and a secret can write to `t`."""

import base64
import contextlib
import json
import os
import queue
import subprocess
import urllib.error
import urllib.request

import boto3
import botocore.exceptions
import confluent_kafka
import paho.mqtt.client as paho
import paho_loop
import pika
import rocketmq
import rocketmq_loop  # noqa: F401

from broker import Broker
from case import equal, until
from node_process import DIRECT

WAIT_S = 60


def start(settings, **more):
    """A broker with the topic `t` and the queue `q`, which still has `guest`."""
    broker = Broker({"auth.failure_delay_ms": "0ms", **settings}, **more)
    broker.operate("PUT", "topics/t", {})
    broker.operate("PUT", "queues/q", {"arguments": {}})
    return broker


def host_port(address):
    host, port = address.rsplit(":", 1)
    return host, int(port)


def http(address, user, secret, method, path, body=None):
    """Returns the status and the answer. Without a user, the secret is a bearer token."""
    login = "Basic " + base64.b64encode(f"{user}:{secret}".encode()).decode() if user else f"Bearer {secret}"
    headers = {"Authorization": login, "Content-Type": "application/json"}
    request = urllib.request.Request(f"http://{address}{path}", None if body is None else json.dumps(body).encode(), headers, method=method)
    try:
        response = DIRECT.open(request, timeout=WAIT_S)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, json.loads(response.read() or "null")


def api(broker, token, method, path, body=None):
    return http(broker.http_address, "", token, method, f"/v1/{path}", body)


def cli(broker, *words, given=""):
    environment = {**os.environ, "POLYLOG_DATA_DIR": broker.nodes[0].data_dir}
    ended = subprocess.run([Broker.program, *words], input=given, env=environment, capture_output=True, text=True, timeout=WAIT_S)
    return ended.stdout + ended.stderr


def produce(settings, topic="t"):
    outcomes = []
    producer = confluent_kafka.Producer({**settings, "log_level": 0, "error_cb": outcomes.append})
    producer.produce(topic, "x", on_delivery=lambda error, _: outcomes.append(error))
    until(lambda: producer.poll(0.1) >= 0 and outcomes, WAIT_S, "the verdict for Kafka")
    producer.purge()
    return outcomes[0] is None


def kafka(broker, user, secret):
    login = {"sasl.mechanism": "PLAIN", "sasl.username": user, "sasl.password": secret}
    return produce({"bootstrap.servers": broker.served_at("kafka"), "security.protocol": "sasl_plaintext", **login})


def connect_amqp(broker, user, secret, vhost="/"):
    login = pika.PlainCredentials(user, secret)
    return pika.BlockingConnection(pika.ConnectionParameters(*host_port(broker.served_at("amqp")), vhost, login))


def publishes(connection, exchange="t", key="k"):
    channel = connection.channel()
    channel.confirm_delivery()
    try:
        channel.basic_publish(exchange, key, "x")
    except pika.exceptions.ChannelClosedByBroker as refusal:
        equal(refusal.reply_code, 403, refusal.reply_text)
        return False
    return True


def amqp(broker, user, secret):
    try:
        with connect_amqp(broker, user, secret) as connection:
            return publishes(connection)
    except (pika.exceptions.ProbableAuthenticationError, pika.exceptions.ProbableAccessDeniedError):
        return False


class Device(contextlib.AbstractContextManager):
    """An MQTT 5 client that never reconnects."""

    def __init__(self, address, user=None, secret=None, client_id="", tls=None, is_durable=False):
        self.codes, self.ends, self.messages = queue.Queue(), queue.Queue(), queue.Queue()
        client = self.client = paho.Client(paho.CallbackAPIVersion.VERSION2, client_id, protocol=paho.MQTTv5, reconnect_on_failure=False)
        client.on_connect = client.on_publish = lambda _client, _data, _id, code, _properties: self.codes.put(code)
        client.on_subscribe = lambda _client, _data, _id, codes, _properties: self.codes.put(codes[0])
        client.on_disconnect = lambda _client, _data, _flags, code, _properties: self.ends.put(code)
        client.on_message = lambda _client, _data, message: self.messages.put(message.topic)
        client.username_pw_set(user, secret)
        if tls:
            client.tls_set_context(tls)
        properties = paho.Properties(paho.PacketTypes.CONNECT)
        properties.SessionExpiryInterval = 600 if is_durable else 0
        client.connect(*host_port(address), clean_start=False, properties=properties)
        client.loop_start()
        self.is_connected = self.succeeds()

    def succeeds(self):
        return not self.codes.get(timeout=WAIT_S).is_failure

    def publishes(self, topic):
        self.client.publish(topic, "x", qos=1)
        return self.succeeds()

    def subscribes(self, topic):
        self.client.subscribe(topic, qos=1)
        return self.succeeds()

    def __exit__(self, *_):
        paho_loop.close(self.client)


def mqtt(broker, user, secret):
    with Device(broker.served_at("mqtt"), user, secret) as device:
        return device.is_connected and device.publishes("t/x")


def rocket(broker, _user, secret):
    """This client has no session token, so the token takes the place of the access key."""
    configuration = rocketmq.ClientConfiguration(broker.served_at("rocketmq"), rocketmq.Credentials(secret, "unused"), request_timeout=WAIT_S)
    producer = rocketmq.Producer(configuration, ("t",))
    message = rocketmq.Message()
    message.topic, message.body = "t", b"x"
    try:
        producer.startup()
        producer.send(message)
        return True
    except Exception as error:
        # The client hides the refusal of a route behind a plain exception.
        if not isinstance(error, rocketmq.v5.exception.ClientException) and "route" not in str(error):
            raise
        return False
    finally:
        if producer.is_running:
            producer.shutdown()


def sqs(broker, user, secret):
    address = f"http://{broker.served_at('web')}"
    client = boto3.client("sqs", "x", endpoint_url=address, aws_access_key_id=user, aws_secret_access_key="unused", aws_session_token=secret)
    try:
        return bool(client.send_message(QueueUrl=client.get_queue_url(QueueName="q")["QueueUrl"], MessageBody="x"))
    except botocore.exceptions.ClientError:
        return False


def web(broker, user, secret):
    return http(broker.served_at("web"), user, secret, "POST", "/topics/t", {})[0] < 300


def registry(broker, user, secret):
    # Registering a known schema only looks it up.
    schema = {"type": "record", "name": "t", "fields": [{"name": f"f{os.urandom(8).hex()}", "type": "int", "default": 0}]}
    return http(broker.http_address, user, secret, "POST", "/registry/subjects/t-value/versions", {"schema": json.dumps(schema)})[0] < 300


def v1(broker, user, secret):
    return http(broker.http_address, user, secret, "POST", "/v1/topics/t/records", {"value": "x"})[0] < 300


WITH_PASSWORDS = [kafka, amqp, mqtt, sqs, web, registry, v1]
ALL = [*WITH_PASSWORDS, rocket]


def check(broker, user, secret, wanted, what, doors=ALL):
    equal([door.__name__ for door in doors if door(broker, user, secret) != wanted], [], f"{what}: the doors that differ")
