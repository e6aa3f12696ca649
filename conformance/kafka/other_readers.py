# SPDX-License-Identifier: Apache-2.0
"""Reads a Kafka topic in each other way that Polylog offers: AMQP, MQTT, RocketMQ, the command line and HTTP.

Owns: those readers' connections and threads. Must not know: what the topic should hold.

A reader subscribes in its constructor, and appends every body that arrives to `values`. `poll` never waits for long.
"""

import contextlib
import json
import os
import socket
import struct
import subprocess
import threading

import paho.mqtt.client as mqtt
import paho_loop
import pika
import rocketmq
import rocketmq_loop  # noqa: F401

from broker import Broker
from case import expect
from command_line import Commands

WAIT_S = 30


def host_port(broker, door):
    host, port = broker.served_at(door).rsplit(":", 1)
    return host, int(port)


class Reader(contextlib.ExitStack):
    # The records of a partition arrive in their order.
    is_ordered = True

    def __init__(self, broker, topic, partitions):
        super().__init__()
        self.broker, self.topic, self.values = broker, topic, []
        # Where a reader without a subscription continues.
        self.offsets = dict.fromkeys(partitions, 0)
        self.subscribe()

    def subscribe(self):
        """Starts the reader."""

    def poll(self):
        """Takes what has arrived, unless a thread does so."""


class BoundQueue(Reader):
    def subscribe(self):
        self.connection = self.enter_context(pika.BlockingConnection(pika.ConnectionParameters(*host_port(self.broker, "amqp"))))
        channel = self.connection.channel()
        channel.basic_qos(prefetch_count=500)
        queue, arguments = self.declare(channel)
        channel.basic_consume(queue, self.take, arguments=arguments)

    def declare(self, channel):
        queue = f"{self.topic}-queue"
        channel.queue_declare(queue, durable=True)
        channel.queue_bind(queue, self.topic, "#")
        return queue, None

    def take(self, channel, method, _properties, body):
        self.values.append(body)
        channel.basic_ack(method.delivery_tag)

    def poll(self):
        self.connection.process_data_events(0)


class Stream(BoundQueue):
    def declare(self, channel):
        return self.topic, {"x-stream-offset": "first"}


class MqttSubscriber(Reader):
    def subscribe(self):
        client, subscribed = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2), threading.Event()
        client.on_message = lambda _client, _data, message: self.values.append(message.payload)
        client.on_subscribe = lambda *_: subscribed.set()
        client.connect(*host_port(self.broker, "mqtt"))
        client.subscribe(f"{self.topic}/#", qos=1)
        client.loop_start()
        self.callback(paho_loop.close, client)
        expect(subscribed.wait(WAIT_S), "the subscription is not confirmed")


class RocketMqLeases(Reader):
    """Apache RocketMQ's gRPC client."""

    is_ordered = False

    def subscribe(self):
        place = rocketmq.ClientConfiguration(self.broker.served_at("rocketmq"), rocketmq.Credentials(), request_timeout=WAIT_S)
        self.consumer = rocketmq.SimpleConsumer(place, f"{self.topic}-leases", {self.topic: rocketmq.FilterExpression()}, await_duration=0)
        self.consumer.startup()
        self.callback(self.consumer.shutdown)

    def poll(self):
        for message in self.consumer.receive(32, 600) or ():
            self.values.append(message.body)
            self.consumer.ack(message)


class RocketMqPulls(Reader):
    """Raw Remoting, with one record for each pull."""

    PULL, FOUND, NOTHING_NEW, PULL_AGAIN = 11, 0, 19, 20
    # Position of the body's length in a stored message with IPv4 addresses.
    BODY_AT = 84

    def subscribe(self):
        self.socket = self.enter_context(socket.create_connection(host_port(self.broker, "rocketmq"), WAIT_S))
        self.input = self.enter_context(self.socket.makefile("rb"))

    def pull(self, partition):
        fields = {"consumerGroup": f"{self.topic}-pulls", "topic": self.topic, "queueId": partition, "queueOffset": self.offsets[partition]}
        fields |= {"maxMsgNums": 1, "sysFlag": 4, "commitOffset": 0, "suspendTimeoutMillis": 0, "subscription": "*", "subVersion": 0}
        header = json.dumps({"code": self.PULL, "version": 513, "extFields": {name: str(value) for name, value in fields.items()}}).encode()
        self.socket.sendall(struct.pack(">II", 4 + len(header), len(header)) + header)
        length, header_length = struct.unpack(">II", self.input.read(8))
        header, body = json.loads(self.input.read(header_length)), self.input.read(length - 4 - header_length)
        expect(header["code"] in (self.FOUND, self.NOTHING_NEW, self.PULL_AGAIN), lambda: f"a pull fails: {header}")
        self.offsets[partition] = int(header["extFields"]["nextBeginOffset"])
        if body:
            self.values.append(body[self.BODY_AT + 4 :][: struct.unpack_from(">I", body, self.BODY_AT)[0]])
        return header["code"] == self.FOUND

    def poll(self):
        for partition in self.offsets:
            while self.pull(partition):
                pass


class CommandLine(Reader):
    def subscribe(self):
        command = [Broker.program, "consume", self.topic, "--follow"]
        process = self.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, env=Commands(self.broker).environment))
        self.callback(process.kill)
        self.output, self.rest = process.stdout, b""
        os.set_blocking(self.output.fileno(), False)

    def poll(self):
        *lines, self.rest = (self.rest + (self.output.read() or b"")).split(b"\n")
        self.values += lines


class Http(Reader):
    def poll(self):
        for partition, offset in self.offsets.items():
            answer = self.broker.nodes[0].operate("GET", f"topics/{self.topic}/records?partition={partition}&offset={offset}")
            self.values += [record["value"]["data"].encode() for record in answer["records"]]
            self.offsets[partition] = answer["next_offset"]


ALL = [BoundQueue, Stream, MqttSubscriber, RocketMqLeases, RocketMqPulls, CommandLine, Http]
