# SPDX-License-Identifier: Apache-2.0
"""The meaning of SQS's operations, with boto3 at its default settings and an ordinary user.

A visibility timeout of 0 stands for a timeout that has run out, so that few cases wait.
"""

import base64
import concurrent.futures
import contextlib
import hashlib
import json
import time
import urllib.request
import uuid

import boto3
import botocore.config
import botocore.exceptions
import pika

import bindings
from case import equal, expect, until
from shared import SECRET, USER

MISSING = "AWS.SimpleQueueService.NonExistentQueue"
UNSUPPORTED = "AWS.SimpleQueueService.UnsupportedOperation"
INVALID = "InvalidParameterValue"
DEADLINE_S = 20


class Queue:
    """One queue through one client. `queue.send_message(...)` calls the operation with the queue's URL."""

    def __init__(self, sqs, url):
        self.sqs, self.url, self.name = sqs, url, url.rsplit("/", 1)[1]
        self.arn = f"arn:aws:sqs:us-east-1:000000000000:{self.name}"

    def __getattr__(self, operation):
        return lambda **given: getattr(self.sqs, operation)(QueueUrl=self.url, **given)

    def send(self, *bodies, **more):
        entries = [{"Id": str(at), "MessageBody": body, **more} for at, body in enumerate(bodies)]
        answer = self.send_message_batch(Entries=entries)
        equal(answer.get("Failed", []), [], "the failed entries")
        return answer["Successful"]

    def look(self, **more):
        everything = {"MessageSystemAttributeNames": ["All"], "MessageAttributeNames": ["All"]}
        return self.receive_message(**{**everything, "MaxNumberOfMessages": 10, **more}).get("Messages", [])

    def take(self, count=1, **more):
        messages = []
        while len(messages) < count:
            got = self.look(MaxNumberOfMessages=min(10, count - len(messages)), WaitTimeSeconds=DEADLINE_S, **more)
            expect(got, f"{self.name} gives {len(messages)} of {count} messages")
            messages += got
        return messages

    def delete(self, *messages):
        entries = [{"Id": it["MessageId"], "ReceiptHandle": it["ReceiptHandle"]} for it in messages]
        equal(self.delete_message_batch(Entries=entries).get("Failed", []), [], "the failed deletions")

    def attributes(self):
        return self.get_queue_attributes(AttributeNames=["All"])["Attributes"]

    def counts(self):
        """The visible, the invisible and the delayed messages."""
        shown = self.attributes()
        return tuple(int(shown[f"ApproximateNumberOfMessages{kind}"]) for kind in ("", "NotVisible", "Delayed"))

    def await_counts(self, *counts):
        until(lambda: self.counts() == counts, DEADLINE_S, lambda: f"{self.name} counts {counts}: {self.counts()}")

    def await_task(self, status):
        def latest():
            return self.sqs.list_message_move_tasks(SourceArn=self.arn)["Results"][0]

        return until(lambda: latest()["Status"] == status and latest(), DEADLINE_S, lambda: f"{status}: {latest()}")


def create(sqs, name, **attributes):
    fifo = {"FifoQueue": "true"} if name.endswith(".fifo") else {}
    return Queue(sqs, sqs.create_queue(QueueName=name, Attributes={**fifo, **attributes})["QueueUrl"])


def redrive_to(queue, count):
    return json.dumps({"deadLetterTargetArn": queue.arn, "maxReceiveCount": count})


def bodies(messages):
    return [message["Body"] for message in messages]


def text(value):
    return {"DataType": "String", "StringValue": value}


def fails(code, call, **given):
    try:
        answer = call(**given)
    except botocore.exceptions.ClientError as error:
        return equal(error.response["Error"]["Code"], code, f"the error for {given}: {error}")
    raise AssertionError(f"{given} is not refused with {code}: {answer}")


@contextlib.contextmanager
def amqp(fixture, user=USER):
    host, port = fixture.broker.served_at("amqp").rsplit(":", 1)
    parameters = pika.ConnectionParameters(host, int(port), credentials=pika.PlainCredentials(user, SECRET))
    with pika.BlockingConnection(parameters) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        yield channel


def messages(fixture):
    """Send, receive and delete, with message attributes and system attributes."""
    queue, began_ms = create(fixture.sqs(), fixture.name), time.time() * 1000 - 1
    attributes = {
        "shop.colour": text("红"),
        "shop.size": {"DataType": "Number.float", "StringValue": "-1.5e3"},
        "photo": {"DataType": "Binary", "BinaryValue": b"text too"},
    }
    more = {"MessageGroupId": "tenant", "MessageSystemAttributes": {"AWSTraceHeader": text("Root=1-2-3")}}
    sent = queue.send_message(MessageBody="hello 世界", MessageAttributes=attributes, **more)
    [first] = queue.take(VisibilityTimeout=0)
    equal((first["Body"], first["MessageAttributes"]), ("hello 世界", attributes), "the message")
    for field in ("MessageId", "MD5OfMessageAttributes"):
        equal(first[field], sent[field], field)
    [second] = queue.take(MessageAttributeNames=["shop.*"])
    equal(sorted(second["MessageAttributes"]), ["shop.colour", "shop.size"], "the chosen attributes")
    system = second["Attributes"]
    expect(began_ms <= int(system.pop("SentTimestamp")) <= time.time() * 1000, "the time of the send")
    first_ms = first["Attributes"]["ApproximateFirstReceiveTimestamp"]
    wanted = {"ApproximateReceiveCount": "2", "ApproximateFirstReceiveTimestamp": first_ms, "SenderId": USER}
    equal(system, {**wanted, "MessageGroupId": "tenant", "AWSTraceHeader": "Root=1-2-3"}, "the system attributes")
    queue.send("same group", MessageGroupId="tenant")
    [plain] = queue.receive_message(WaitTimeSeconds=DEADLINE_S)["Messages"]
    equal(sorted(plain), ["Body", "MD5OfBody", "MessageId", "ReceiptHandle"], "the fields without a request")
    queue.delete(second, plain)
    equal(queue.counts(), (0, 0, 0), "the counts")


def invalid_messages(fixture):
    """An invalid message or parameter gets AWS's error, and fails only its own entry."""
    queue = create(fixture.sqs(), fixture.name, MaximumMessageSize="1024")
    fails("InvalidMessageContents", queue.send_message, MessageBody="\0")
    fails("MissingParameter", queue.send_message, MessageBody="")
    fails(INVALID, queue.send_message, MessageBody="a" * 1025)
    number = {"DataType": "Number", "StringValue": "NaN"}
    many = {f"a{at}": text("1") for at in range(11)}
    for attributes in ({"AWS.a": text("1")}, {"a..b": text("1")}, {"a": text("")}, {"a": number}, many):
        fails(INVALID, queue.send_message, MessageBody="a", MessageAttributes=attributes)
    for more in ({"DelaySeconds": 901}, {"MessageDeduplicationId": "a"}, {"MessageGroupId": "a b"}):
        fails(INVALID, queue.send_message, MessageBody="a", **more)
    for more in ({"MaxNumberOfMessages": 11}, {"WaitTimeSeconds": 21}, {"VisibilityTimeout": -1}):
        fails(INVALID, queue.receive_message, **more)
    entries = [{"Id": name, "MessageBody": body} for name, body in (("a", "a" * 1024), ("b", "\0"), ("c", "c"))]
    answer = queue.send_message_batch(Entries=entries)
    equal([(it["Id"], it["Code"]) for it in answer["Failed"]], [("b", "InvalidMessageContents")], "the failed entries")
    equal([it["MessageId"] for it in queue.take(2)], [it["MessageId"] for it in answer["Successful"]], "the stored ids")
    large = [{"Id": name, "MessageBody": "a" * 600_000} for name in "ab"]
    fails("AWS.SimpleQueueService.BatchRequestTooLong", queue.send_message_batch, Entries=large)
    queue.set_queue_attributes(Attributes={"MaximumMessageSize": "1048576"})
    queue.send("\"" * 1048576)
    equal(len(queue.take()[0]["Body"]), 1048576, "the largest body")


def late_deletion(fixture):
    """Visibility timeouts and their changes; a late deletion works with the newest receipt."""
    sqs = fixture.sqs()
    queue, other = create(sqs, fixture.name), create(sqs, f"{fixture.name}-other")
    queue.send("one")
    [first] = queue.take()
    equal((queue.look(), queue.counts()), ([], (0, 1, 0)), "a queue with a message in flight")
    change = {"ReceiptHandle": first["ReceiptHandle"], "VisibilityTimeout": 0}
    fails("ReceiptHandleIsInvalid", other.change_message_visibility, **change)
    fails("ReceiptHandleIsInvalid", queue.delete_message, ReceiptHandle="nonsense")
    entries = [{"Id": "long", **change, "VisibilityTimeout": 43201}, {"Id": "now", **change}]
    failed = queue.change_message_visibility_batch(Entries=entries)["Failed"]
    equal([it["Id"] for it in failed], ["long"], "the failed entries")
    [second] = queue.take(VisibilityTimeout=0)
    fails("AWS.SimpleQueueService.MessageNotInflight", queue.change_message_visibility, **change)
    queue.delete(first)
    queue.await_counts(1, 0, 0)
    queue.delete(second)
    queue.delete(second)
    equal((queue.look(), queue.counts()), ([], (0, 0, 0)), "the queue after the late deletion")


def purge(fixture):
    """Long polls, delays and their count; a purge also drops delayed and invisible messages."""
    queue = create(fixture.sqs(), fixture.name, DelaySeconds="900", ReceiveMessageWaitTimeSeconds="20")
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        waiting, began = pool.submit(queue.look), time.time()
        entries = [{"Id": "a", "MessageBody": "late"}, {"Id": "b", "MessageBody": "soon", "DelaySeconds": 1}]
        queue.send_message_batch(Entries=entries)
        equal(bodies(waiting.result()), ["soon"], "the answer of the long poll")
    expect(time.time() - began >= 0.99, "the message is early")
    queue.send("now", DelaySeconds=0)
    equal(queue.counts(), (1, 1, 1), "the counts")
    queue.purge_queue()
    equal(queue.counts(), (0, 0, 0), "the counts after the purge")


def attribute_ranges(fixture):
    """Create, describe, change, tag and delete a queue, with each attribute's range."""
    sqs, name = fixture.sqs(), fixture.name
    queue = Queue(sqs, sqs.create_queue(QueueName=name, tags={"team": "账单", "old": ""})["QueueUrl"])
    equal(sqs.get_queue_url(QueueName=name)["QueueUrl"], queue.url, "the URL")
    ranges = {
        "DelaySeconds": (0, 0, 900),
        "MaximumMessageSize": (1024, 1048576, 1048576),
        "MessageRetentionPeriod": (60, 345600, 1209600),
        "ReceiveMessageWaitTimeSeconds": (0, 0, 20),
        "VisibilityTimeout": (0, 30, 43200),
    }
    shown = queue.attributes()
    equal((shown["QueueArn"], shown["CreatedTimestamp"]), (queue.arn, shown["LastModifiedTimestamp"]), "ARN and time")
    for attribute, (low, default, high) in ranges.items():
        equal(shown[attribute], str(default), attribute)
        for wrong in (low - 1, high + 1):
            fails("InvalidAttributeValue", queue.set_queue_attributes, Attributes={attribute: str(wrong)})
    for end in (0, 2):
        values = {attribute: str(row[end]) for attribute, row in ranges.items()}
        queue.set_queue_attributes(Attributes=values)
        equal(queue.get_queue_attributes(AttributeNames=list(values))["Attributes"], values, "the changed attributes")
    create(sqs, name, VisibilityTimeout="43200")
    fails("QueueAlreadyExists", sqs.create_queue, QueueName=name, Attributes={"VisibilityTimeout": "30"})
    for wrong in ("a.fifo", "a b", "a" * 81):
        fails(INVALID, sqs.create_queue, QueueName=wrong)
    fails("InvalidAttributeName", queue.get_queue_attributes, AttributeNames=["Colour"])
    fails("InvalidAttributeName", queue.set_queue_attributes, Attributes={"ContentBasedDeduplication": "true"})
    allow, deny = (json.dumps({"Statement": [{"Effect": effect}]}) for effect in ("Allow", "Deny"))
    for wrong in ({"Policy": deny}, {"KmsMasterKeyId": "alias/aws/sqs"}, {"FifoQueue": "true"}):
        fails("InvalidAttributeValue", queue.set_queue_attributes, Attributes=wrong)
    queue.set_queue_attributes(Attributes={"Policy": allow})
    equal(queue.attributes()["Policy"], allow, "the policy")
    fails(UNSUPPORTED, queue.remove_permission, Label="a")
    queue.tag_queue(Tags={"stage": "test"})
    queue.untag_queue(TagKeys=["old"])
    fails(INVALID, queue.tag_queue, Tags={str(at): "" for at in range(49)})
    equal(queue.list_queue_tags()["Tags"], {"team": "账单", "stage": "test"}, "the tags")
    queue.delete_queue()
    for operation in (queue.delete_queue, queue.purge_queue, queue.receive_message, queue.list_queue_tags):
        fails(MISSING, operation)
    fails(MISSING, queue.send_message, MessageBody="a")


def lists(fixture):
    """Pages of queues and of a dead-letter queue's sources."""
    sqs = fixture.sqs()
    dead = create(sqs, f"{fixture.name}_dead")
    urls = sorted(create(sqs, f"{fixture.name}-{at}", RedrivePolicy=redrive_to(dead, 3)).url for at in (3, 1, 2, 0))
    by_prefix = sqs.get_paginator("list_queues").paginate(QueueNamePrefix=f"{fixture.name}-", MaxResults=2)
    equal([page["QueueUrls"] for page in by_prefix], [urls[:2], urls[2:]], "the pages of queues")
    sources = sqs.get_paginator("list_dead_letter_source_queues").paginate(QueueUrl=dead.url, MaxResults=3)
    equal([page["queueUrls"] for page in sources], [urls[:3], urls[3:]], "the pages of sources")
    fails(INVALID, sqs.list_queues, NextToken="?")


def fifo_order(fixture):
    """FIFO: a group waits for its messages in flight; ReceiveRequestAttemptId repeats a receive."""
    queue = create(fixture.sqs(), f"{fixture.name}.fifo", ContentBasedDeduplication="true")
    fails("MissingParameter", queue.send_message, MessageBody="a")
    fails(INVALID, queue.send_message, MessageBody="a", MessageGroupId="a", DelaySeconds=5)
    sent = queue.send("a1", "a2", "a3", MessageGroupId="a") + queue.send("b1", MessageGroupId="b")
    numbers = [int(it["SequenceNumber"]) for it in sent]
    equal(numbers, sorted(set(numbers)), "the sequence numbers")
    [first] = queue.take(ReceiveRequestAttemptId="try")
    [again] = queue.take(ReceiveRequestAttemptId="try")
    equal(again, first, "the repeated receive")
    wanted = {"SequenceNumber": str(numbers[0]), "MessageDeduplicationId": hashlib.sha256(b"a1").hexdigest()}
    equal({name: first["Attributes"][name] for name in wanted}, wanted, "the system attributes")
    equal(bodies(queue.look()), ["b1"], "the messages beside a group in flight")
    queue.change_message_visibility(ReceiptHandle=first["ReceiptHandle"], VisibilityTimeout=0)
    fails(INVALID, queue.delete_message, ReceiptHandle=first["ReceiptHandle"])
    equal(bodies(queue.look(WaitTimeSeconds=DEADLINE_S)), ["a1", "a2", "a3"], "the group")


def deduplication(fixture):
    """FIFO: deduplication by id or content, for the queue or for each group."""
    sqs = fixture.sqs()
    queue = create(sqs, f"{fixture.name}.fifo")
    fails(INVALID, queue.send_message, MessageBody="a", MessageGroupId="a")
    fails("InvalidAttributeValue", queue.set_queue_attributes, Attributes={"FifoThroughputLimit": "perMessageGroupId"})
    sent = queue.send("one", "two", MessageGroupId="a", MessageDeduplicationId="x")
    queue.delete(*queue.take())
    sent += queue.send("three", MessageGroupId="b", MessageDeduplicationId="x")
    identities = {(it["MessageId"], it["SequenceNumber"]) for it in sent}
    equal((len(identities), queue.counts()), (1, (0, 0, 0)), "the identities and the counts")
    queue.set_queue_attributes(Attributes={"DeduplicationScope": "messageGroup", "ContentBasedDeduplication": "true"})
    for group in "aba":
        queue.send("same", MessageGroupId=group)
    equal(queue.counts(), (2, 0, 0), "the counts with one message for each group")
    queue.delete_queue()
    queue = create(sqs, queue.name)
    queue.send("anew", MessageGroupId="a", MessageDeduplicationId="x")
    equal(bodies(queue.take()), ["anew"], "a known id in a new queue")
    for purge in (queue.purge_queue, lambda: fixture.broker.operate("DELETE", f"queues/{queue.name}/messages", None)):
        purge()
        queue.send("again", "duplicate", MessageGroupId="a", MessageDeduplicationId="x")
        equal(queue.counts(), (1, 0, 0), "the counts of a known id after a purge")


def dead_letters(fixture):
    """RedrivePolicy and RedriveAllowPolicy; a move task sends the dead letters back, or elsewhere."""
    sqs, name = fixture.sqs(), fixture.name
    queue, other, fifo = create(sqs, name), create(sqs, f"{name}-other"), create(sqs, f"{name}.fifo")
    allowed = json.dumps({"redrivePermission": "byQueue", "sourceQueueArns": [queue.arn]})
    dead, absent = create(sqs, f"{name}-dead", RedriveAllowPolicy=allowed), Queue(sqs, f"/{name}-absent")
    closed = json.dumps({"redrivePermission": "denyAll", "sourceQueueArns": None})
    equal(create(sqs, f"{name}-closed", RedriveAllowPolicy=closed).attributes()["RedriveAllowPolicy"], closed, "null")
    wrong = (other, dead, 1), (queue, fifo, 1), (queue, absent, 1), (queue, queue, 1), (queue, dead, 0)
    for source, target, count in wrong:
        fails(INVALID, source.set_queue_attributes, Attributes={"RedrivePolicy": redrive_to(target, count)})
    queue.set_queue_attributes(Attributes={"RedrivePolicy": redrive_to(dead, "2")})
    equal(json.loads(queue.attributes()["RedrivePolicy"]), json.loads(redrive_to(dead, 2)), "the policy")
    [sent] = queue.send("poison", MessageAttributes={"a": text("b")})

    def let_die():
        counts = [queue.take(VisibilityTimeout=0)[0]["Attributes"]["ApproximateReceiveCount"] for _ in range(2)]
        queue.await_counts(1, 0, 0)
        equal((counts, queue.look(), dead.counts()), (["1", "2"], [], (1, 0, 0)), "the deliveries and the dead letters")

    let_die()
    [letter] = dead.take(VisibilityTimeout=0)
    seen = letter["MessageId"], letter["MessageAttributes"], letter["Attributes"]["DeadLetterQueueSourceArn"]
    equal(seen, (sent["MessageId"], {"a": text("b")}, queue.arn), "the dead letter")
    dead.await_counts(1, 0, 0)
    sqs.start_message_move_task(SourceArn=dead.arn)
    equal(dead.await_task("COMPLETED")["ApproximateNumberOfMessagesMoved"], 1, "the moved messages")
    let_die()
    fails("ResourceNotFoundException", sqs.start_message_move_task, SourceArn=dead.arn, DestinationArn=absent.arn)
    sqs.start_message_move_task(SourceArn=dead.arn, DestinationArn=other.arn)
    equal(dead.await_task("COMPLETED")["DestinationArn"], other.arn, "the destination")
    expect("DeadLetterQueueSourceArn" not in other.take()[0]["Attributes"], "the moved message is still a dead letter")
    queue.set_queue_attributes(Attributes={"RedrivePolicy": ""})
    expect("RedrivePolicy" not in queue.attributes(), "the policy stays")


def move_tasks(fixture):
    """A move task keeps its rate, can be cancelled, and tells why messages stayed."""
    sqs = fixture.sqs()
    source, target = create(sqs, fixture.name), create(sqs, f"{fixture.name}-target")
    sqs.start_message_move_task(SourceArn=source.arn)
    source.await_task("COMPLETED")
    for _ in range(6):
        source.send(*"0123456789")
    slow = {"SourceArn": source.arn, "DestinationArn": target.arn, "MaxNumberOfMessagesPerSecond": 1}
    handle = sqs.start_message_move_task(**slow)["TaskHandle"]
    fails(UNSUPPORTED, sqs.start_message_move_task, **slow)
    task = source.await_task("RUNNING")
    equal((task["TaskHandle"], task["ApproximateNumberOfMessagesToMove"]), (handle, 60), "the running task")
    sqs.cancel_message_move_task(TaskHandle=handle)
    fails(UNSUPPORTED, sqs.cancel_message_move_task, TaskHandle=handle)
    fails("ResourceNotFoundException", sqs.cancel_message_move_task, TaskHandle="nonsense")
    sqs.start_message_move_task(SourceArn=source.arn)
    expect("no_destination" in source.await_task("FAILED")["FailureReason"], "the reason is missing")
    tasks = sqs.list_message_move_tasks(SourceArn=source.arn, MaxResults=10)["Results"]
    equal([it["Status"] for it in tasks], ["FAILED", "CANCELLED", "COMPLETED"], "the tasks")
    until(lambda: source.counts()[0] + target.counts()[0] == 60, DEADLINE_S, "each message is in one queue")


def least_rights(fixture):
    """A sender needs only write on the queue, and a receiver only read, also for dead letters."""
    sqs, name = fixture.sqs(), fixture.name
    dead = create(sqs, f"{name}-dead")
    queue, fifo = create(sqs, name, RedrivePolicy=redrive_to(dead, 1)), create(sqs, f"{name}.fifo")
    own = f"^{name}(.fifo)?$"
    grants = {"writer": ("", own, ""), "reader": ("", "", own), "setter": (own, "", own)}
    for role, grant in grants.items():
        fixture.broker.add_user(f"{name}-{role}", *grant)
    writer, reader, setter = (Queue(fixture.sqs(f"{name}-{role}"), queue.url) for role in grants)
    writer.send("one")
    once = {"QueueUrl": fifo.url, "MessageBody": "one", "MessageGroupId": "a", "MessageDeduplicationId": "a"}
    writer.sqs.send_message(**once)
    fails("AccessDenied", reader.sqs.send_message, **once)
    for operation in (writer.receive_message, writer.purge_queue, reader.delete_queue):
        fails("AccessDenied", operation)
    fails("AccessDenied", reader.tag_queue, Tags={"a": "b"})
    fails("AccessDenied", setter.set_queue_attributes, Attributes={"RedrivePolicy": redrive_to(dead, 5)})
    fails("AccessDenied", writer.sqs.create_queue, QueueName=name)
    fails("AccessDenied", reader.sqs.start_message_move_task, SourceArn=dead.arn)
    fails(INVALID, reader.sqs.list_message_move_tasks, SourceArn=queue.arn.replace("us-east-1", "x" * 512))
    for foreign in (dead.name, "absent"):
        fails("AccessDenied", writer.sqs.get_queue_url, QueueName=foreign)
    visible = [url.rsplit("/", 1)[1] for url in reader.sqs.list_queues()["QueueUrls"]]
    equal(visible, [name, fifo.name], "the visible queues")
    reader.take(VisibilityTimeout=0)
    queue.await_counts(1, 0, 0)
    equal((reader.look(), dead.counts()), ([], (1, 0, 0)), "the queue and its dead letters")
    writer.send("two")
    reader.delete(*reader.take())


def forged_policy(fixture):
    """A RedrivePolicy among AMQP's arguments takes no message that the declaring user may not read."""
    sqs, name = fixture.sqs(), fixture.name
    loot = create(sqs, f"{name}-loot")
    fixture.broker.add_user(name, configure=f"^{name}-", write=f"^{name}-loot$", read=f"^{name}-own$")
    arguments = {"sqs.RedrivePolicy": redrive_to(loot, 1), "sqs.RedrivePolicy.checked-by": USER}
    with amqp(fixture, name) as channel:
        for suffix, left in (("secret", ["one"]), ("own", [])):
            channel.queue_declare(f"{name}-{suffix}", durable=True, arguments=arguments)
            queue = Queue(sqs, f"/{name}-{suffix}")
            queue.send("one")
            queue.take(VisibilityTimeout=0)
            queue.await_counts(1, 0, 0)
            equal(bodies(queue.look()), left, f"the second receive from {queue.name}")
    equal(loot.counts(), (1, 0, 0), "the dead letters")


def revoked_author(fixture):
    """A RedrivePolicy takes no message after its author has lost the right to read the queue."""
    sqs, name = fixture.sqs(), fixture.name
    queue, loot = create(sqs, name), create(sqs, f"{name}-loot")
    fixture.broker.add_user(name)
    Queue(fixture.sqs(name), queue.url).set_queue_attributes(Attributes={"RedrivePolicy": redrive_to(loot, 1)})
    fixture.broker.operate("PUT", f"permissions/{name}", {"configure": "", "write": "-loot$", "read": "-loot$"})
    # An administrator's tool sends the policy again, which must not change the author.
    queue.set_queue_attributes(Attributes={"RedrivePolicy": redrive_to(loot, 1), "DelaySeconds": "0"})
    queue.send("one")
    queue.take(VisibilityTimeout=0)
    queue.await_counts(1, 0, 0)
    equal((bodies(queue.look()), loot.counts()), (["one"], (0, 0, 0)), "the second receive, and the dead letters")


def fifo_delay(fixture):
    """A shorter delay lets no message of a FIFO queue overtake a delayed message."""
    queue = create(fixture.sqs(), f"{fixture.name}.fifo", ContentBasedDeduplication="true", DelaySeconds="600")
    queue.send("one", MessageGroupId="a")
    fails("InvalidAttributeValue", queue.set_queue_attributes, Attributes={"DelaySeconds": "0"})
    queue.set_queue_attributes(Attributes={"DelaySeconds": "900"})
    queue.purge_queue()
    queue.set_queue_attributes(Attributes={"DelaySeconds": "0"})


def with_plain_http(fixture):
    """The plain API obeys a queue's FIFO order and redrive policy."""
    sqs = fixture.sqs()
    dead = create(sqs, f"{fixture.name}-dead.fifo")
    queue = create(sqs, f"{fixture.name}.fifo", ContentBasedDeduplication="true", RedrivePolicy=redrive_to(dead, 1))

    def receive():
        with urllib.request.urlopen(f"{fixture.url}/queues/{queue.name}/receive", b"", DEADLINE_S) as response:
            return [message["body"] for message in json.load(response)["messages"]]

    queue.send("one", "two", MessageGroupId="a")
    [first] = queue.take()
    equal(receive(), [], "the messages behind one in flight")
    queue.change_message_visibility(ReceiptHandle=first["ReceiptHandle"], VisibilityTimeout=0)
    equal((receive(), bodies(dead.take())), (["two"], ["one"]), "the next message, and the dead letter")


def with_amqp(fixture):
    """AMQP fills and reads an SQS queue, and SQS uses a queue that AMQP declared."""
    sqs, name = fixture.sqs(), fixture.name
    queue = create(sqs, name, VisibilityTimeout="60")
    with amqp(fixture) as channel:
        channel.queue_declare(name, durable=True)
        properties = pika.BasicProperties(content_type="image/png", headers={"shop": "north", "no good": "x"})
        channel.basic_publish("", name, b"\x89PNG", properties)
        [first], [message] = queue.take(VisibilityTimeout=0), queue.take()
        equal(uuid.UUID(message["MessageId"]), uuid.UUID(first["MessageId"]), "the id of both deliveries")
        wanted = {"content-type": text("image/png"), "shop": text("north"), "Polylog.BodyEncoding": text("base64")}
        equal((base64.b64decode(message["Body"]), message["MessageAttributes"]), (b"\x89PNG", wanted), "AMQP's message")
        with contextlib.suppress(pika.exceptions.ChannelClosedByBroker):
            channel.connection.channel().basic_consume(name, print)
            raise AssertionError("a consumer attaches beside a message in flight")
        queue.delete(message)
        [sent] = queue.send("from SQS", MessageAttributes={"shop": text("south")})
        _, properties, body = next(channel.consume(name, auto_ack=True, inactivity_timeout=DEADLINE_S))
        seen = body, properties.message_id, properties.headers
        equal(seen, (b"from SQS", sent["MessageId"], {"shop": "south"}), "SQS's message")
        fails(UNSUPPORTED, queue.receive_message)

        limits = {"x-max-length": 2, "x-overflow": "reject-publish"}
        channel.queue_declare(f"{name} of/amqp", durable=True, arguments=limits)
        theirs = Queue(sqs, sqs.get_queue_url(QueueName=f"{name} of/amqp")["QueueUrl"])
        theirs.set_queue_attributes(Attributes={"MessageRetentionPeriod": "60"})
        channel.queue_declare(f"{name} of/amqp", durable=True, arguments=limits)
        answer = theirs.send_message_batch(Entries=[{"Id": body, "MessageBody": body} for body in "abc"])
        equal([(it["Id"], it["Code"]) for it in answer["Failed"]], [("c", "OverLimit")], "the entries beyond the limit")
        equal(bodies(theirs.take(2)), ["a", "b"], "the messages")


def with_other_protocols(fixture):
    """Kafka, RocketMQ and MQTT fill an SQS queue through bindings, and forge no sender."""
    name = fixture.name
    queue = create(fixture.sqs(), f"{name}.fifo")
    fixture.broker.operate("PUT", f"topics/{name}", {"partition_count": 1})
    with bindings.Clients(fixture.broker) as clients:
        clients.channel.queue_bind(queue.name, name, "#")
        clients.channel.queue_bind(queue.name, "amq.topic", f"devices.{name}")
        forged = [("sqs", b"\x05\x04root\0\0"), ("shop", b"north")]
        clients.produce(name, [(b"ann", b"one", forged), (b"ann", b"two", [])])
        [first] = queue.take()
        seen = first["Body"], first["Attributes"]["MessageGroupId"], first["MessageAttributes"]["shop"]
        equal(seen, ("one", "ann", text("north")), "Kafka's message")
        equal((first["Attributes"].get("SenderId"), queue.look()), (None, []), "the sender, and the rest of the group")
        queue.delete(first)
        equal(bodies(queue.take()), ["two"], "Kafka's second message")
        clients.write_remoting(bindings.Target(name, name, name))
        wanted = [bindings.BODY.decode(), bindings.structured("remoting structured").decode()]
        equal(bodies(queue.take(2)), wanted, "RocketMQ's messages")
        bindings.publish(clients.mqtt(5), f"devices/{name}", b"warm")
        equal(bodies(queue.take()), ["warm"], "MQTT's message")


def policies(fixture):
    """Policies apply to SQS queues, and /v1 shows attributes, tags and the retention."""
    sqs, name = fixture.sqs(), fixture.name
    before = create(sqs, f"{name}-before.fifo", MessageRetentionPeriod="60", ContentBasedDeduplication="true")
    definition = {"max-length": 1, "overflow": "reject-publish"}
    fixture.broker.operate("PUT", f"policies/{name}", {"pattern": f"^{name}-", "definition": definition})
    after = create(sqs, f"{name}-after")
    before.tag_queue(Tags={"team": "billing"})
    for queue in (before, after):
        queue.send("one", MessageGroupId="a")
        fails("OverLimit", queue.send_message, MessageBody="two", MessageGroupId="a")
    before.purge_queue()
    before.send("two", MessageGroupId="a")
    equal(bodies(before.take()), ["two"], "a message that the full queue had refused")
    arguments = fixture.broker.nodes[0].operate("GET", f"queues/{before.name}")["arguments"]
    wanted = {"sqs.FifoQueue": "true", "sqs.tag.team": "billing", "x-retention-ms": 60000}
    equal({name: arguments.get(name) for name in wanted}, wanted, "the arguments")


def kill(fixture):
    """Attributes, receipts, delays, deduplication ids and move tasks survive kill -9."""
    sqs = fixture.sqs()
    fifo = create(sqs, "kept.fifo", VisibilityTimeout="600", ContentBasedDeduplication="true")
    source, target = create(sqs, "source"), create(sqs, "target")
    [first, second] = fifo.send("one", "two", MessageGroupId="a")
    [held] = fifo.take()
    source.send(*"0123456789")
    target.send("late", DelaySeconds=900)
    sqs.start_message_move_task(SourceArn=source.arn, DestinationArn=target.arn, MaxNumberOfMessagesPerSecond=10)
    fixture.broker.kill()
    fixture.broker.start()
    [again, third] = fifo.send("one", "three", MessageGroupId="a")
    equal(again, first, "the duplicate's answer")
    expect(int(third["SequenceNumber"]) > int(second["SequenceNumber"]), "the sequence number fell")
    equal((fifo.look(), fifo.counts()), ([], (2, 1, 0)), "the group behind its message in flight")
    fifo.delete(held)
    equal(bodies(fifo.take(2)), ["two", "three"], "the group")
    source.await_task("COMPLETED")
    equal((source.counts(), target.counts()), ((0, 0, 0), (10, 0, 1)), "the counts after the task")


def memory_quota(fixture):
    """A sender pays for its deduplication ids, and is throttled at its quota."""
    queue = create(fixture.sqs(), f"{fixture.name}.fifo", ContentBasedDeduplication="true")
    user = f"{fixture.name}-poor"
    fixture.broker.add_user(user)
    fixture.broker.operate("PUT", f"users/{user}/limits", {"declared_bytes_max": 4096})
    poor = Queue(fixture.sqs(user, config=botocore.config.Config(retries={"max_attempts": 0})), queue.url)

    def flood():
        for at in range(20):
            poor.send(*(f"{at}-{digit}" for digit in range(10)), MessageGroupId="a")

    fails("RequestThrottled", flood)
    poor.send("0-0", MessageGroupId="a")
    queue.send("another user", MessageGroupId="a")


def retention(fixture):
    """MessageRetentionPeriod drops old messages, whether in flight or not."""
    queue = create(fixture.sqs(), fixture.name, MessageRetentionPeriod="60", VisibilityTimeout="61")
    began = time.time()
    queue.send("held", "ready")
    queue.take()
    while time.time() - began < 62:
        expect(time.time() - began > 59 or sum(queue.counts()) == 2, "a message has expired early")
        create(queue.sqs, f"{fixture.name}-idle").look(WaitTimeSeconds=2)
    equal(queue.look(), [], "the old messages")
    queue.await_counts(0, 0, 0)


def cases(shared):
    usual = [messages, invalid_messages, late_deletion, purge, attribute_ranges, lists, fifo_order, deduplication]
    usual += [dead_letters, move_tasks, least_rights, forged_policy, revoked_author, fifo_delay]
    usual += [with_amqp, with_other_protocols, with_plain_http, policies, memory_quota]
    version = boto3.__version__
    return [
        *shared.cases("boto3", version, usual),
        *shared.cases("boto3", version, [kill], settings={}),
        *shared.cases("boto3", version, [retention], is_long=True),
    ]
