# SPDX-License-Identifier: Apache-2.0
"""A private broker whose `guest` is an administrator, and requests to that broker's management API."""

import base64
import json
import urllib.error
import urllib.request

import cluster
from brokers import Polylog, RabbitMq
from case import Skip, expect
from node_process import DIRECT
from ports import free_port

ANSWER_S_MAX = 60


def managed_rabbitmq():
    return RabbitMq({"management": free_port()})


def managed_broker(shared):
    if shared.kind is RabbitMq:
        return managed_rabbitmq()
    if shared.kind is not Polylog or cluster.IS_ON:
        raise Skip(f"the case needs a node of its own, so {Skip.BY_DESIGN}")
    return Polylog()


def call(broker, verb, path, body=None, user="guest"):
    """Returns the status and the decoded answer. Every user's password is that user's name."""
    login = base64.b64encode(f"{user}:{user}".encode()).decode()
    headers = {"Authorization": f"Basic {login}", "Content-Type": "application/json"}
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"http://{broker.http_address}/api/{path}", data, headers, method=verb)
    try:
        answer = DIRECT.open(request, timeout=ANSWER_S_MAX)
    except urllib.error.HTTPError as error:
        answer = error
    with answer:
        return answer.status, json.loads(answer.read() or "null")


def change(broker, verb, path, body=None):
    status, answer = call(broker, verb, path, body)
    expect(status in (200, 201, 204), lambda: f"{verb} {path}: {status} {answer}")
    return answer
