# SPDX-License-Identifier: Apache-2.0
"""A raw Remoting connection, which prepares topics and groups on either broker."""

import json
import socket
import struct

from case import Refused, expect, until

UPDATE_AND_CREATE_TOPIC = 17
GET_ROUTEINFO_BY_TOPIC = 105
UPDATE_AND_CREATE_SUBSCRIPTIONGROUP = 200
RESPONSE = 1


class Wire:
    def __init__(self, address, timeout_s=60):
        host, port = address.rsplit(":", 1)
        self.socket = socket.create_connection((host, int(port)), timeout_s)
        self.input = self.socket.makefile("rb")

    def call(self, code, fields=None, body=b""):
        """Returns the response's fields and body. A response code other than 0 raises `Refused`."""
        fields = {name: value if isinstance(value, str) else json.dumps(value) for name, value in (fields or {}).items()}
        header = json.dumps({"code": code, "language": "PYTHON", "version": 513, "extFields": fields}).encode()
        body = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.socket.sendall(struct.pack(">II", 4 + len(header) + len(body), len(header)) + header + body)
        while True:
            length, header_length = struct.unpack(">II", self.read(8))
            header, body = json.loads(self.read(header_length)), self.read(length - 4 - header_length)
            if header["flag"] & RESPONSE:
                if header["code"] != 0:
                    raise Refused(header["code"], header.get("remark", ""))
                return header.get("extFields", {}), body

    def create_topic(self, name, queues=1, attributes=""):
        fields = {"topic": name, "readQueueNums": queues, "writeQueueNums": queues, "attributes": attributes}
        usual = {"defaultTopic": "TBW102", "perm": 6, "topicFilterType": "SINGLE_TAG", "order": False}
        self.call(UPDATE_AND_CREATE_TOPIC, {**usual, **fields})

    def create_group(self, name, **settings):
        self.call(UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, body={"groupName": name, **settings})

    def has_route(self, topic):
        try:
            return bool(self.call(GET_ROUTEINFO_BY_TOPIC, {"topic": topic}))
        except Refused:
            return False

    def await_route(self, topic):
        """Apache's name server learns of a topic after the broker has answered."""
        until(lambda: self.has_route(topic), 60, f"{topic} has a route")

    def read(self, count):
        data = self.input.read(count)
        expect(len(data) == count, "the broker closed the connection")
        return data

    def __enter__(self):
        return self

    def __exit__(self, kind, value, trace):
        self.input.close()
        self.socket.close()
