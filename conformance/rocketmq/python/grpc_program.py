# SPDX-License-Identifier: Apache-2.0
"""Drives rocketmq-python-client. grpc_clients.py describes the JSON lines."""

import json
import os
import pathlib
import sys
import threading
import uuid

import rocketmq
from rocketmq.grpc_protocol import FilterType

sys.path.append(str(pathlib.Path(__file__).resolve().parents[2]))

import rocketmq_loop  # noqa: F401

clients, received, output = {}, {}, threading.Lock()


def tell(to, line):
    with output:
        print(json.dumps({"to": to, **line}), flush=True)


def describe(message):
    return {
        "message_id": message.message_id,
        "body": message.body.decode(),
        "tag": message.tag,
        "keys": list(message.keys),
        "properties": dict(message.properties),
        "message_group": message.message_group,
        "attempt": message.delivery_attempt,
    }


class Checker(rocketmq.TransactionChecker):
    def check(self, message):
        return rocketmq.TransactionResolution.COMMIT


class Listener(rocketmq.MessageListener):
    def __init__(self, name):
        self.name = name

    def consume(self, message):
        tell(self.name, describe(message))
        fails = message.delivery_attempt <= int(message.properties.get("failures", 0))
        return rocketmq.ConsumeResult.FAILURE if fails else rocketmq.ConsumeResult.SUCCESS


def make(request):
    credentials = rocketmq.Credentials(request.get("key", ""), request.get("secret", ""))
    configuration = rocketmq.ClientConfiguration(request["address"], credentials, request_timeout=30)
    topic, group, listener = request["topic"], request["group"], Listener(request["name"])
    filter_type = FilterType.SQL if request.get("sql") else FilterType.TAG
    filters = {topic: rocketmq.FilterExpression(request["filter"], filter_type)}
    return {
        "producer": lambda: rocketmq.Producer(configuration, (topic,), checker=Checker()),
        "simple": lambda: rocketmq.SimpleConsumer(configuration, group, filters, await_duration=5),
        "push": lambda: rocketmq.PushConsumer(configuration, group, listener, filters),
        "lite": lambda: rocketmq.LitePushConsumer(configuration, group, topic, listener),
    }[request["kind"]]()


def send(producer, request):
    message = rocketmq.Message()
    message.body = request["body"].encode()
    for field in request.keys() & {"topic", "tag", "message_group", "priority", "lite_topic"}:
        setattr(message, field, request[field])
    message.keys.update(request.get("keys", ()))
    message.properties.update(request.get("properties", {}))
    if "deliver_ms" in request:
        message.delivery_timestamp = request["deliver_ms"] // 1000
    transaction = producer.begin_transaction() if "transaction" in request else None
    sent = producer.send(message, transaction)
    if request.get("transaction") in ("commit", "rollback"):
        getattr(transaction, request["transaction"])()
    return {"message_id": sent.message_id, "handle": sent.recall_handle}


def run(request):
    client, held = clients.get(request["name"]), received.get(request.get("handle"))
    invisible_s = request.get("invisible_ms", 0) // 1000
    match request["do"]:
        case "open":
            clients.setdefault(request["name"], make(request)).startup()
        case "close":
            client.shutdown()
        case "send":
            return send(client, request)
        case "recall":
            client.recall_message(request["topic"], request["handle"])
        case "receive":
            messages = {str(uuid.uuid4()): message for message in client.receive(request["count"], invisible_s) or ()}
            received.update(messages)
            return {"messages": [{"handle": handle, **describe(message)} for handle, message in messages.items()]}
        case "ack":
            client.ack(held)
        case "change":
            client.change_invisible_duration(held, invisible_s)
        case "subscribe":
            client.subscribe_lite(request["lite_topic"])
    return {}


def answer(request):
    try:
        tell(request["id"], run(request))
    except Exception as failure:  # noqa: BLE001  The case judges the error.
        tell(request["id"], {"error": f"{type(failure).__name__}: {failure}"})


for text in sys.stdin:
    threading.Thread(target=answer, args=(json.loads(text),)).start()
os._exit(0)
