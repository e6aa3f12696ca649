# SPDX-License-Identifier: Apache-2.0
"""Drives Paho Python in this process. The methods define the requests that every driver program answers.

A driver has one connection at a time, and changes no default of its library without a request. A payload is text.
`properties` has the keys `content_type`, `response_topic`, `correlation` and `user`, a list of pairs.
"""

import queue

import paho_loop
from case import Refused, expect
from paho.mqtt import client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

WAIT_S_MAX = 50


class Paho:
    def __init__(self):
        self.client = None

    def ask(self, do, **fields):
        return getattr(self, do)(**fields)

    def connect(self, level, transport, port, ca, client_id, durable, will, password, stays_away, is_small, first_port):
        """`will` is the topic of the QoS 1 will "gone", and `password` belongs to guest. Either may be empty.

        `stays_away` turns reconnects off. `is_small` asks for five messages in flight and, if possible, topic aliases.
        `first_port`, unless 0, precedes `port` in a list of addresses.
        """
        expect(not first_port, "Paho Python takes no list of addresses")
        self.disconnect()
        self.answers, self.messages = answers, messages = queue.Queue(), queue.Queue()
        self.client = client = mqtt.Client(
            mqtt.CallbackAPIVersion.VERSION2,
            client_id,
            clean_session=None if level == 5 else not durable,
            protocol=level,
            transport="websockets" if transport == "ws" else "tcp",
            reconnect_on_failure=not stays_away,
        )
        client.on_connect = lambda _client, _data, flags, reason, _properties: answers.put((flags, [reason]))
        client.on_subscribe = client.on_unsubscribe = lambda _client, _data, *answer: answers.put(answer[:2])
        client.on_message = lambda _client, _data, message: messages.put(message)
        self.endings = endings = queue.Queue()
        client.on_disconnect = lambda _client, _data, _flags, reason, _properties: endings.put(reason.value)
        if transport == "tls":
            client.tls_set(ca)
        if will:
            client.will_set(will, "gone", 1)
        if password:
            client.username_pw_set("guest", password)
        properties = Properties(PacketTypes.CONNECT)
        session = {"properties": properties} if level == 5 else {}
        if durable and level == 5:
            session["clean_start"], properties.SessionExpiryInterval = False, 3600
        if is_small:
            properties.ReceiveMaximum = 5
        client.connect("localhost" if transport == "tls" else "127.0.0.1", port, **session)
        client.loop_start()
        return {"present": self.answer().session_present}

    def answer(self):
        value, reasons = self.answers.get(timeout=WAIT_S_MAX)
        for reason in reasons:
            if reason.is_failure:
                raise Refused(reason.value, str(reason))
        return value

    def subscribe(self, topic, qos):
        self.client.subscribe(topic, qos)
        self.answer()

    def unsubscribe(self, topic):
        self.client.unsubscribe(topic)
        self.answer()

    def publish(self, topic, payload, qos, retain, properties):
        """Returns when the handshake of the QoS is complete."""
        encoded = None
        if properties:
            encoded = Properties(PacketTypes.PUBLISH)
            encoded.ContentType, encoded.ResponseTopic = properties["content_type"], properties["response_topic"]
            encoded.CorrelationData = properties["correlation"].encode()
            encoded.UserProperty = [tuple(pair) for pair in properties["user"]]
        sent = self.client.publish(topic, payload, qos, retain, encoded)
        sent.wait_for_publish(WAIT_S_MAX)
        expect(sent.is_published(), "the publish got no answer")

    def receive(self):
        message = self.messages.get(timeout=WAIT_S_MAX)
        told = {"topic": message.topic, "payload": message.payload.decode(), "qos": message.qos, "retain": message.retain}
        if hasattr(message.properties, "ResponseTopic"):
            told["properties"] = {
                "content_type": getattr(message.properties, "ContentType", ""),
                "response_topic": message.properties.ResponseTopic,
                "correlation": getattr(message.properties, "CorrelationData", b"").decode(),
                "user": [list(pair) for pair in getattr(message.properties, "UserProperty", [])],
            }
        return told

    def ending(self):
        """Waits until the broker ends the connection, and returns the reason code. Only this driver has the request."""
        return self.endings.get(timeout=WAIT_S_MAX)

    def disconnect(self):
        if self.client:
            paho_loop.close(self.client)
        self.client = None

    kill = disconnect
