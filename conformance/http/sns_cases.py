# SPDX-License-Identifier: Apache-2.0
"""SNS and EventBridge's `PutEvents`, with boto3 at its default settings and an ordinary user."""

import json
import urllib.request

import boto3

from case import equal, expect
from sqs_cases import bodies, create, fails, text
from webhook_cases import ALLOWED, Receiver

INVALID = "InvalidParameter"
ATTRIBUTES = {
    "colour": text("red"),
    "size": {"DataType": "Number", "StringValue": "12"},
    "tags": {"DataType": "String.Array", "StringValue": '["new", 7]'},
    "seal": {"DataType": "Binary", "BinaryValue": b"\x00\xff"},
    "subject": text("a name that the broker uses too"),
}


def subscribed(fixture, topic, suffix, **attributes):
    queue = create(fixture.sqs(), fixture.name + suffix)
    fixture.aws("sns").subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue.arn, Attributes=attributes)
    return queue


def fan_out(fixture):
    """SNS: a queue gets the notification, or the raw message with its typed attributes."""
    sns = fixture.aws("sns")
    topic = sns.create_topic(Name=fixture.name)["TopicArn"]
    wrapped, raw = subscribed(fixture, topic, ""), subscribed(fixture, topic, "-raw", RawMessageDelivery="true")
    body = 'ä "&" <😀>\n'
    sent = sns.publish(TopicArn=topic, Message=body, Subject="Hi", MessageAttributes=ATTRIBUTES)
    [message] = raw.take()
    equal((message["Body"], message["MessageAttributes"]), (body, ATTRIBUTES), "the raw message")
    [message] = wrapped.take()
    expect("MessageAttributes" not in message, f"a notification has attributes: {message}")
    notification = json.loads(message["Body"])
    expected = {"Type": "Notification", "MessageId": sent["MessageId"], "TopicArn": topic, "Message": body}
    equal({name: notification[name] for name in expected}, expected, "the notification")
    equal(notification["MessageAttributes"]["seal"], {"Type": "Binary", "Value": "AP8="}, "a binary attribute")
    sns.publish(TopicArn=topic, MessageStructure="json", Message='{"default": "d", "sqs": "q", "email": "e"}')
    equal(bodies(raw.take()), ["q"], "the body for queues")


def filter_policies(fixture):
    """SNS: filter policies on attributes and on the body."""
    sns = fixture.aws("sns")
    topic = sns.create_topic(Name=fixture.name)["TopicArn"]
    policies = [
        ({"colour": ["red"], "size": [{"numeric": [">=", 12]}]}, "MessageAttributes", ["first"]),
        ({"tags": [7]}, "MessageAttributes", ["first"]),
        ({"$or": [{"colour": [{"anything-but": "red"}]}, {"size": ["12"]}]}, "MessageAttributes", ["second"]),
        ({"size": [{"exists": False}]}, "MessageAttributes", ["second"]),
        ({"order": {"name": [{"prefix": "s"}]}}, "MessageBody", ["second"]),
    ]
    queues = [
        subscribed(fixture, topic, f"-{at}", FilterPolicy=json.dumps(it), FilterPolicyScope=scope)
        for at, (it, scope, _) in enumerate(policies)
    ]
    # A queue that wrongly got one of the first two messages would get that message before its repeat.
    for name, attributes in [("first", ATTRIBUTES), ("second", {"colour": text("blue")})] * 2:
        sns.publish(TopicArn=topic, Message=json.dumps({"order": {"name": name}}), MessageAttributes=attributes)
    for queue, (policy, _, expected) in zip(queues, policies):
        names = [json.loads(json.loads(it)["Message"])["order"]["name"] for it in bodies(queue.take(2))]
        equal(names, expected * 2, f"the messages for {policy}")
    nested = {"FilterPolicy": '{"order": {"name": ["a"]}}'}
    fails(INVALID, sns.subscribe, TopicArn=topic, Protocol="sqs", Endpoint=queues[0].arn, Attributes=nested)


def fifo_topics(fixture):
    """SNS: a FIFO topic passes groups, deduplication ids and order on, also for a batch."""
    sns = fixture.aws("sns")
    fails(INVALID, sns.create_topic, Name=f"{fixture.name}.fifo")
    topic = sns.create_topic(Name=f"{fixture.name}.fifo", Attributes={"FifoTopic": "true"})["TopicArn"]
    queue = subscribed(fixture, topic, ".fifo", RawMessageDelivery="true")
    fails(INVALID, sns.publish, TopicArn=topic, Message="a", MessageGroupId="g")
    fails(INVALID, sns.publish, TopicArn=topic, Message="a", MessageDeduplicationId="d")
    names = [str(at) for at in range(10)]
    entries = [{"Id": it, "Message": it, "MessageGroupId": "g", "MessageDeduplicationId": it} for it in names]
    sent = sns.publish_batch(TopicArn=topic, PublishBatchRequestEntries=entries)
    equal(sent["Failed"], [], "the failed entries")
    queue.await_counts(10, 0, 0)
    shown = ("MessageGroupId", "MessageDeduplicationId", "SequenceNumber")
    got = [[it["Body"], *(it["Attributes"][name] for name in shown)] for it in queue.take(10)]
    equal(got, [[it["Id"], "g", it["Id"], it["SequenceNumber"]] for it in sent["Successful"]], "the messages")


def topics(fixture):
    """SNS: attributes, tags, pages of topics, the largest message, and AWS's errors."""
    sns = fixture.aws("sns")
    tags = [{"Key": "team", "Value": "a&b"}]
    topic = sns.create_topic(Name=fixture.name, Attributes={"DisplayName": "Shop"}, Tags=tags)["TopicArn"]
    equal(sns.create_topic(Name=fixture.name, Tags=[])["TopicArn"], topic, "the repeated creation")
    fails(INVALID, sns.create_topic, Name=fixture.name, Attributes={"DisplayName": "Other"})
    equal(sns.list_tags_for_resource(ResourceArn=topic)["Tags"], tags, "the tags")
    sns.untag_resource(ResourceArn=topic, TagKeys=["team"])
    equal(sns.list_tags_for_resource(ResourceArn=topic)["Tags"], [], "the remaining tags")
    queue = subscribed(fixture, topic, "")
    fails(INVALID, sns.publish, TopicArn=topic, Message="x" * (256 * 1024 + 1))
    sns.set_topic_attributes(TopicArn=topic, AttributeName="MaximumMessageSize", AttributeValue=str(2**20))
    sns.publish(TopicArn=topic, Message='"' * 2**20)
    equal(len(json.loads(queue.take()[0]["Body"])["Message"]), 2**20, "the size of the largest message")
    entry = {"Id": "a", "Message": "a"}
    fails("BatchEntryIdsNotDistinct", sns.publish_batch, TopicArn=topic, PublishBatchRequestEntries=[entry] * 2)
    fails("EmptyBatchRequest", sns.publish_batch, TopicArn=topic, PublishBatchRequestEntries=[])
    fails(INVALID, sns.subscribe, TopicArn=topic, Protocol="email", Endpoint="ann@example.com")
    fails("InvalidAction", sns.list_platform_applications)
    fails("SignatureDoesNotMatch", fixture.aws("sns", secret="wrong").list_topics)
    more = {sns.create_topic(Name=f"{fixture.name}-{at}")["TopicArn"] for at in range(100)}
    pages = [[it["TopicArn"] for it in page["Topics"]] for page in sns.get_paginator("list_topics").paginate()]
    expect(len(pages) > 1 and more < set(sum(pages, [])), f"the pages are {pages}")
    sns.delete_topic(TopicArn=topic)
    fails("NotFound", sns.publish, TopicArn=topic, Message="a")
    expect(topic not in [it["TopicArn"] for it in sns.list_subscriptions()["Subscriptions"]], "a subscription stays")


def endpoints(fixture):
    """SNS: HTTP and HTTPS endpoints confirm by the link or by the token, and then get notifications."""
    sns = fixture.aws("sns")
    topic = sns.create_topic(Name=fixture.name)["TopicArn"]
    with Receiver() as plain, Receiver(uses_tls=True) as secure:
        answer = sns.subscribe(TopicArn=topic, Protocol="http", Endpoint=plain.url)
        equal(answer["SubscriptionArn"], "pending confirmation", "the answer")
        sns.subscribe(TopicArn=topic, Protocol="https", Endpoint=secure.url, Attributes={"RawMessageDelivery": "true"})
        urllib.request.urlopen(json.loads(plain.next().body)["SubscribeURL"]).close()
        arn = sns.confirm_subscription(TopicArn=topic, Token=json.loads(secure.next().body)["Token"])["SubscriptionArn"]
        forged = {"x-amz-sns-message-type": text("Forged"), "x-amz-sns-rawdelivery": text("true")}
        sent = sns.publish(TopicArn=topic, Message="hello", MessageAttributes=forged)
        wrapped, raw = plain.next(), secure.next()
        equal((json.loads(wrapped.body)["Message"], raw.body), ("hello", b"hello"), "the bodies")
        shown = ("message-type", "message-id", "topic-arn", "subscription-arn", "rawdelivery")
        expected = ["Notification", sent["MessageId"], topic, arn, "true"]
        equal([raw.headers[f"x-amz-sns-{name}"] for name in shown], expected, "the headers")
        expect("x-amz-sns-rawdelivery" not in wrapped.headers, "a publisher has set a header")


def put_events(fixture):
    """EventBridge: `PutEvents` fires a trigger with a rule's pattern, and a flawed entry fails alone."""
    events, queue = fixture.aws("events"), create(fixture.sqs(), fixture.name)
    entry = {"EventBusName": fixture.name, "Source": "shop", "DetailType": "Paid", "Resources": ["order/7"]}
    fails("ResourceNotFoundException", events.put_events, Entries=[{**entry, "Detail": "{}"}])
    fails("UnknownOperationException", events.list_rules)
    fixture.broker.operate("PUT", f"topics/events.{fixture.name}", {})
    pattern = {"detail-type": ["Paid"], "resources": [{"prefix": "order/"}], "detail": {"total": [250]}}
    trigger = {"topic": f"events.{fixture.name}", "pattern": pattern, "targets": [{"queue": queue.name}]}
    fixture.broker.operate("PUT", f"triggers/{fixture.name}", trigger)
    answer = events.put_events(Entries=[{**entry, "Detail": it} for it in ('{"total": 5}', "{", '{"total": 250}')])
    equal([it.get("ErrorCode") for it in answer["Entries"]], [None, "MalformedDetail", None], "the errors")
    event = json.loads(queue.take()[0]["Body"])
    equal((event["id"], event["detail"]), (answer["Entries"][2]["EventId"], {"total": 250}), "the event")


def cases(shared):
    return [
        *shared.cases("boto3", boto3.__version__, [fan_out, filter_policies, fifo_topics, topics, put_events]),
        *shared.cases("boto3", boto3.__version__, [endpoints], settings=ALLOWED),
    ]
