# SPDX-License-Identifier: Apache-2.0
"""Requests that botocore signs, and that an attacker then alters or replays."""

import copy
import datetime
import http.client
import json
from unittest import mock

import botocore.auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from case import equal
from shared import REGION, SECRET, USER

SDK_HEADERS = {"amz-sdk-invocation-id": "1", "amz-sdk-request": "attempt=1"}


class Signed:
    def __init__(self, fixture, body, headers, path="/", key=USER, age_s=0):
        self.address, self.path, self.body = fixture.broker.address, path, body
        request = AWSRequest("POST", f"http://{self.address}{path}", headers, body)
        at = datetime.datetime.now(datetime.timezone.utc) - datetime.timedelta(seconds=age_s)
        with mock.patch.object(botocore.auth, "get_current_datetime", return_value=at):
            botocore.auth.SigV4Auth(Credentials(key, SECRET), "sqs", REGION).add_auth(request)
        self.headers = dict(request.headers)

    def altered(self, headers=None, **parts):
        other = copy.copy(self)
        vars(other).update(parts, headers=self.headers | (headers or {}))
        return other

    def send(self):
        """Returns the status, and AWS's error code if the answer has a code."""
        connection = http.client.HTTPConnection(self.address, timeout=60)
        try:
            connection.request("POST", self.path, self.body, self.headers)
            answer = connection.getresponse()
            return answer.status, answer.getheader("x-amzn-query-error", "").partition(";")[0]
        finally:
            connection.close()


def create(fixture, headers=None, **more):
    body = json.dumps({"QueueName": fixture.name})
    return Signed(fixture, body, {"X-Amz-Target": "AmazonSQS.CreateQueue", **(headers or {})}, **more)


DONE, MISMATCH, INCOMPLETE = (200, ""), (403, "SignatureDoesNotMatch"), (400, "IncompleteSignature")


def altered(fixture):
    """An altered or expired request fails"""
    right = create(fixture)
    equal(right.altered(body=right.body.replace("case", "else")).send(), MISMATCH, "another body")
    equal(right.altered({"X-Amz-Target": "AmazonSQS.GetQueueUrl"}).send(), MISMATCH, "another operation")
    aimless = Signed(fixture, right.body, {})
    equal(aimless.altered({"X-Amz-Target": "AmazonSQS.CreateQueue"}).send(), INCOMPLETE, "an added target")
    equal(create(fixture, age_s=16 * 60).send(), MISMATCH, "a request from 16 minutes ago")
    equal(fixture.sqs().list_queues(QueueNamePrefix=fixture.name).get("QueueUrls"), None, "the queues")
    equal(create(fixture, age_s=10 * 60).send(), DONE, "a request from 10 minutes ago")


def replayed(fixture):
    """A replayed request fails, and its twin from the same second passes"""
    first = create(fixture).altered(SDK_HEADERS)
    equal([first.send(), first.send()], [DONE, MISMATCH], "a request and its replay")
    equal(first.altered({"amz-sdk-invocation-id": "2"}).send(), DONE, "boto3's twin")


def plain_api(fixture):
    """A signature also covers a request of the plain API"""
    fixture.sqs().create_queue(QueueName=fixture.name)
    right = Signed(fixture, "a", {"Content-Type": "text/plain"}, f"/queues/{fixture.name}?key=a%20b")
    statuses = [it.send()[0] for it in (right.altered(path=right.path + "c"), right.altered({"ce-id": "1"}), right)]
    equal(statuses, [401, 401, 202], "another key, an added header, and the signed request")


def strangers(fixture):
    """A made-up key gets no more than a request without credentials"""
    for key in ("test", "guest"):
        equal(create(fixture, key=key).send(), DONE, f"{key} on loopback")
        equal(create(fixture, {"Host": "evil.example"}, key=key).send()[0], 403, f"{key} under a foreign name")


def required_login(fixture):
    """With `auth.require_login`, only a user's key passes"""
    equal([create(fixture, key=key).send() for key in ("test", "guest", USER)], [MISMATCH, MISMATCH, DONE], "keys")


def cases(shared):
    signer = "botocore's signer", "1.45.15"
    yield from shared.cases(*signer, [altered, replayed, plain_api, strangers])
    yield from shared.cases(*signer, [required_login], settings={"auth.require_login": "true"}, is_long=True)
