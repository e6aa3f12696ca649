# SPDX-License-Identifier: Apache-2.0
"""An event keeps its attributes features of SQS with each of AWS's SDKs. `sdk_driver.py` describes their drivers."""

import atexit
import base64
import functools
import hashlib
import json
import os
import sys
import time

from case import equal, expect, refused_with, until
from program import Program
from shared import REGION, SECRET, USER

DRIVER = os.path.join(os.path.dirname(os.path.abspath(__file__)), "sdk_driver.py")
TEXT = "<a href='x'> & \"你好\" + %41 \U0001f600 ]]>\r\n\t "
ATTRIBUTES = {
    "text": {"DataType": "String", "StringValue": TEXT},
    "Number.of.things": {"DataType": "Number.int", "StringValue": "42"},
    "bytes": {"DataType": "Binary", "BinaryValue": base64.b64encode("\0\1é".encode()).decode()},
}
TRACE = "Root=1-5759e988-bd862e3fe1be46a994272793;Sampled=1"


class Sdk:
    """`sdk.SendMessage(...)` calls that operation."""

    def __init__(self, program, fixture):
        self.program, self.url, self.name = program, fixture.url, fixture.name
        self.connect()

    def connect(self, key=USER, secret=SECRET, token=None, region=REGION):
        self.program.ask("connect", url=self.url, region=region, key=key, secret=secret, token=token)

    def __getattr__(self, operation):
        return lambda **parameters: self.program.ask(operation, parameters=parameters)

    def queue(self, suffix="", **attributes):
        return self.CreateQueue(QueueName=self.name + suffix, Attributes=attributes)["QueueUrl"]

    def attribute(self, url, name):
        return self.GetQueueAttributes(QueueUrl=url, AttributeNames=[name])["Attributes"][name]

    def receive(self, url, **more):
        usual = {"MaxNumberOfMessages": 10, "WaitTimeSeconds": 15, "AttributeNames": ["All"]}
        return self.ReceiveMessage(QueueUrl=url, **usual | more).get("Messages", [])

    def is_empty(self, url):
        names = ["ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible"]
        return self.GetQueueAttributes(QueueUrl=url, AttributeNames=names)["Attributes"] == dict.fromkeys(names, "0")


def bodies(messages):
    return [message["Body"] for message in messages]


def queues(sdk):
    """Create, find, list in pages, change and delete queues"""
    first, second = sdk.queue("-a", VisibilityTimeout="40"), sdk.queue("-b")
    expect(first.startswith(sdk.url), f"{first} is on the endpoint")
    equal(sdk.GetQueueUrl(QueueName=f"{sdk.name}-a")["QueueUrl"], first, "the URL")
    listing = functools.partial(sdk.ListQueues, QueueNamePrefix=f"{sdk.name}-", MaxResults=1)
    page = listing()
    # The AWS CLI follows the token by itself.
    rest = listing(NextToken=page["NextToken"])["QueueUrls"] if "NextToken" in page else []
    equal(page["QueueUrls"] + rest, [first, second], "two pages")
    sdk.SetQueueAttributes(QueueUrl=first, Attributes={"DelaySeconds": "3"})
    seen = sdk.GetQueueAttributes(QueueUrl=first, AttributeNames=["All"])["Attributes"]
    equal((seen["VisibilityTimeout"], seen["DelaySeconds"]), ("40", "3"), "the attributes")
    sdk.DeleteQueue(QueueUrl=first)
    equal(sdk.ListQueues(QueueNamePrefix=f"{sdk.name}-")["QueueUrls"], [second], "the remaining queues")


def tags(sdk):
    """Tags"""
    url = sdk.CreateQueue(QueueName=sdk.name, tags={"team": "a", "old": "b"})["QueueUrl"]
    sdk.TagQueue(QueueUrl=url, Tags={"cost.center": "x y"})
    sdk.UntagQueue(QueueUrl=url, TagKeys=["old"])
    equal(sdk.ListQueueTags(QueueUrl=url)["Tags"], {"team": "a", "cost.center": "x y"}, "the tags")


def round_trip(sdk):
    """Send, receive and delete, with attributes and their digests"""
    url, trace = sdk.queue(), {"AWSTraceHeader": {"DataType": "String", "StringValue": TRACE}}
    sent = sdk.SendMessage(QueueUrl=url, MessageBody=TEXT, MessageAttributes=ATTRIBUTES, MessageSystemAttributes=trace)
    [message] = sdk.receive(url, MessageAttributeNames=["All"])
    equal((message["MessageId"], message["Body"]), (sent["MessageId"], TEXT), "the message")
    seen = {name: {key: it for key, it in value.items() if it} for name, value in message["MessageAttributes"].items()}
    equal(seen, ATTRIBUTES, "the attributes")
    equal(message["Attributes"]["AWSTraceHeader"], TRACE, "the trace header")
    expect(hashlib.md5(TEXT.encode()).hexdigest() in message.values(), "the message has its body's digest")
    sdk.DeleteMessage(QueueUrl=url, ReceiptHandle=message["ReceiptHandle"])
    expect(sdk.is_empty(url), "the message is gone")


def batches(sdk):
    """Batches, in which one entry can fail"""
    url, ids = sdk.queue(), [f"m{number}" for number in range(10)]
    entries = [{"Id": it, "MessageBody": it, "MessageAttributes": ATTRIBUTES} for it in ids]
    equal([it["Id"] for it in sdk.SendMessageBatch(QueueUrl=url, Entries=entries)["Successful"]], ids, "the sent ids")
    messages = sdk.receive(url, MessageAttributeNames=["text"])
    equal(bodies(messages), ids, "the bodies")
    receipts = [{"Id": message["Body"], "ReceiptHandle": message["ReceiptHandle"]} for message in messages]
    changes = [{**it, "VisibilityTimeout": 99} for it in receipts]
    changed = sdk.ChangeMessageVisibilityBatch(QueueUrl=url, Entries=changes)
    equal(len(changed["Successful"]), 10, "the extended messages")
    deleted = sdk.DeleteMessageBatch(QueueUrl=url, Entries=[*receipts[1:], {"Id": "bad", "ReceiptHandle": "x"}])
    failed = [(it["Id"], it["Code"], it["SenderFault"]) for it in deleted["Failed"]]
    equal((len(deleted["Successful"]), failed), (9, [("bad", "ReceiptHandleIsInvalid", True)]), "the outcomes")


def visibility(sdk):
    """Visibility timeouts"""
    url = sdk.queue(VisibilityTimeout="600")
    sdk.SendMessage(QueueUrl=url, MessageBody="a")
    [first] = sdk.receive(url)
    equal(sdk.receive(url, WaitTimeSeconds=0), [], "the visible messages")
    sdk.ChangeMessageVisibility(QueueUrl=url, ReceiptHandle=first["ReceiptHandle"], VisibilityTimeout=1)
    [second] = sdk.receive(url)
    equal(second["Attributes"]["ApproximateReceiveCount"], "2", "the count of receives")


def delays(sdk):
    """A long poll gets a delayed message"""
    url, began = sdk.queue(), time.monotonic()
    sdk.SendMessage(QueueUrl=url, MessageBody="later", DelaySeconds=2)
    equal(bodies(sdk.receive(url)), ["later"], "the bodies")
    expect(time.monotonic() - began > 1.9, "the message waits for its delay")


def fifo(sdk):
    """FIFO queues: groups and deduplication"""
    url = sdk.queue(".fifo", FifoQueue="true", ContentBasedDeduplication="true")
    sent = [sdk.SendMessage(QueueUrl=url, MessageBody=body, MessageGroupId="g") for body in "aab"]
    equal(sent[1]["MessageId"], sent[0]["MessageId"], "the duplicate's id")
    expect(int(sent[0]["SequenceNumber"]) < int(sent[2]["SequenceNumber"]), "sequence numbers grow")
    [first] = sdk.receive(url, MaxNumberOfMessages=1, VisibilityTimeout=600)
    equal(sdk.receive(url, WaitTimeSeconds=0), [], "the messages of a busy group")
    sdk.DeleteMessage(QueueUrl=url, ReceiptHandle=first["ReceiptHandle"])
    equal(bodies([first, *sdk.receive(url)]), ["a", "b"], "the bodies")


def redrive(sdk):
    """Dead letters, and a task that moves them back"""
    dead = sdk.queue("-dead")
    arn = sdk.attribute(dead, "QueueArn")
    url = sdk.queue(RedrivePolicy=json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": 1}))
    sources = sdk.ListDeadLetterSourceQueues(QueueUrl=dead)
    equal(sources.get("queueUrls") or sources["QueueUrls"], [url], "the sources")
    sdk.SendMessage(QueueUrl=url, MessageBody="poison")
    equal(bodies(sdk.receive(url, VisibilityTimeout=1)), ["poison"], "the first receive")
    equal(sdk.receive(url, WaitTimeSeconds=2), [], "the second receive")
    until(lambda: sdk.attribute(dead, "ApproximateNumberOfMessages") == "1", 30, "the dead letter arrives")
    expect(sdk.StartMessageMoveTask(SourceArn=arn)["TaskHandle"], "the task has a handle")
    equal(bodies(sdk.receive(url)), ["poison"], "the moved message")
    until(lambda: sdk.ListMessageMoveTasks(SourceArn=arn)["Results"][0]["Status"] == "COMPLETED", 30, "the task ends")


def large_message(sdk):
    """A message of 1 MiB, and a purge"""
    url, body = sdk.queue(), "é" * (1 << 19)
    for _ in range(2):
        sdk.SendMessage(QueueUrl=url, MessageBody=body)
    equal(bodies(sdk.receive(url, MaxNumberOfMessages=1)), [body], "the body")
    sdk.PurgeQueue(QueueUrl=url)
    equal(sdk.attribute(url, "ApproximateNumberOfMessages"), "0", "the count after the purge")


def errors(sdk):
    """AWS's error codes"""
    url, twins = sdk.queue(), [{"Id": "a", "MessageBody": "a"}] * 2
    for code, call in {
        "AWS.SimpleQueueService.NonExistentQueue": lambda: sdk.GetQueueUrl(QueueName="nowhere"),
        "AWS.SimpleQueueService.BatchEntryIdsNotDistinct": lambda: sdk.SendMessageBatch(QueueUrl=url, Entries=twins),
        "QueueAlreadyExists": lambda: sdk.queue(DelaySeconds="7"),
        "InvalidMessageContents": lambda: sdk.SendMessage(QueueUrl=url, MessageBody="\1"),
        "InvalidParameterValue": lambda: sdk.receive(url, MaxNumberOfMessages=11),
        "ReceiptHandleIsInvalid": lambda: sdk.DeleteMessage(QueueUrl=url, ReceiptHandle="x"),
    }.items():
        refused_with(code, call, "the request")


def credentials(sdk):
    """Any region, a session token, a made-up key on loopback, and a wrong secret"""
    sdk.connect(region="cn-north-1", token="a/token+=")
    url = sdk.queue()
    equal(sdk.attribute(url, "QueueArn").split(":")[3], "cn-north-1", "the region")
    sdk.connect("test", "test")
    equal(sdk.queue(), url, "the queue as guest sees it")
    sdk.connect(secret="wrong")
    refused_with("SignatureDoesNotMatch", sdk.queue, "a wrong secret")


def equal_requests(sdk):
    """Equal requests within one second are no replays"""
    url = sdk.queue()
    for _ in range(5):
        sdk.SendMessage(QueueUrl=url, MessageBody="same")
    equal(sdk.attribute(url, "ApproximateNumberOfMessages"), "5", "the count")


FEATURES = [
    queues,
    tags,
    round_trip,
    batches,
    visibility,
    delays,
    fifo,
    redrive,
    large_message,
    errors,
    credentials,
    equal_requests,
]


def java(path):
    return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", f"{path}/classes:{path}/jars/*", "Client"]


# Each row has a name, a version, a client of suite.json, and the command for that client's path.
SDKS = [
    ("boto3", "1.45.15", None, lambda _: [sys.executable, DRIVER]),
    ("AWS CLI", "1.46.3", "applications", lambda python: [python, DRIVER, "cli"]),
    ("Java", "2.61.10", "java", java),
    ("Java v1", "1.12.797", "java-v1", java),
    ("JavaScript", "3.1197.0", "javascript", lambda path: ["node", path]),
    ("boto3 with Query", "1.28.80", "query-protocol", lambda python: [python, DRIVER]),
    ("Java v1 with Query", "1.12.500", "java-query", java),
]


@functools.cache
def driver(*command):
    program = Program(command, command[0])
    atexit.register(program.kill)
    return program


def driven(feature, command):
    @functools.wraps(feature)
    def run(fixture):
        feature(Sdk(driver(*command(fixture.path)), fixture))

    run.__name__ = f"sdk/{feature.__name__}"
    return run


def cases(shared):
    for name, version, installed, command in SDKS:
        features = [round_trip, equal_requests] if shared.is_quick else FEATURES
        yield from shared.cases(name, version, [driven(feature, command) for feature in features], installed)
