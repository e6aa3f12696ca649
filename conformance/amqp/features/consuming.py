# SPDX-License-Identifier: Apache-2.0
"""Consumers: distribution, prefetch and unacknowledged messages."""

from case import equal, expect
from client import bodies
from features.listing import feature, refused


def filled(place, count=6, **settings):
    """A channel, and a queue with messages b"0", b"1", …"""
    channel = place.channel("confirm")
    queue = channel.queue(place.name, **settings)
    channel.confirmed(queue, *(b"%d" % number for number in range(count)))
    return channel, queue


@feature("a consumer with prefetch 2 gets two messages, then one per ack")
def prefetch(place):
    _, queue = filled(place, exclusive=True)
    channel = place.channel()
    channel.qos(2)
    tag = channel.consume(queue)
    first = channel.take(2)
    equal(bodies(first), [b"0", b"1"], "the first two")
    equal(channel.take(1, deadline_s=0.2), [], "a third")
    equal([message.consumer for message in first], [tag, tag], "consumer tags")
    channel.ack(first[0])
    equal(bodies(channel.take(1)), [b"2"], "after one acknowledgement")
    equal(channel.take(1, deadline_s=0.2), [], "another")
    # Acknowledge this delivery and all earlier ones.
    channel.ack(3, multiple=True)
    equal(bodies(channel.take(2)), [b"3", b"4"], "after all were acknowledged")


@feature("prefetch for the whole channel")
def prefetch_channel(place):
    _, queue = filled(place, exclusive=True)
    channel = place.channel()
    channel.qos(3, everywhere=True)
    channel.consume(queue)
    channel.consume(queue)
    equal(len(channel.take(3)), 3, "messages for two consumers together")
    equal(channel.take(1, deadline_s=0.2), [], "a fourth")


@feature("closing a channel requeues its unacknowledged messages in order")
def requeue_at_close(place):
    watcher, queue = filled(place, exclusive=True)
    channel = place.channel()
    channel.consume(queue)
    messages = channel.take(6)
    channel.ack(messages[1])
    channel.ack(messages[4])
    channel.close()
    again = watcher.drain(queue)
    equal(bodies(again), [b"0", b"2", b"3", b"5"], "what is in the queue")
    equal({message.redelivered for message in again}, {True}, "the redelivered flag")


@feature("nack and reject, with and without requeue")
def nack(place):
    watcher, queue = filled(place, exclusive=True)
    channel = place.channel()
    messages = [channel.get(queue, no_ack=False) for _ in range(5)]
    equal([message.left for message in messages], [5, 4, 3, 2, 1], "messages behind each")
    channel.reject(messages[0], requeue=False)
    channel.reject(messages[1], requeue=True)
    channel.nack(messages[3], multiple=True, requeue=True)
    channel.nack(messages[4], requeue=False)
    # A synchronous method acts as a barrier for the earlier methods.
    channel.queue(exclusive=True)
    equal(bodies(watcher.drain(queue)), [b"1", b"2", b"3", b"5"], "what is in the queue")


@feature("a crashed consumer's messages go to another consumer")
def killed_consumer(place):
    watcher, queue = filled(place, auto_delete=False)
    victim = place.other()
    channel = victim.channel()
    channel.consume(queue)
    equal(len(channel.take(6)), 6, "messages of the first application")
    heir = place.other().channel()
    heir.consume(queue)
    victim.kill()
    messages = heir.take(6)
    equal(bodies(messages), [b"%d" % number for number in range(6)], "messages of the second")
    equal({message.redelivered for message in messages}, {True}, "the redelivered flag")
    heir.ack(0, multiple=True)
    heir.delete(queue)


@feature("basic.recover redelivers unacknowledged messages")
def recover(place):
    _, queue = filled(place, 3, exclusive=True)
    channel = place.channel()
    channel.consume(queue)
    first = channel.take(3)
    channel.ack(first[1])
    channel.recover()
    again = channel.take(2)
    equal(bodies(again), [b"0", b"2"], "messages that came again")
    equal([message.redelivered for message in again], [True, True], "the redelivered flag")


@feature("a cancelled consumer gets no more messages but can still acknowledge")
def cancel(place):
    watcher, queue = filled(place, 1, exclusive=True)
    channel = place.channel()
    tag = channel.consume(queue)
    message = channel.one()
    channel.cancel(tag)
    watcher.confirmed(queue, b"later")
    equal(channel.take(1, deadline_s=0.2), [], "messages after the cancel")
    channel.ack(message)
    equal(bodies(watcher.drain(queue)), [b"later"], "what is in the queue")


@feature("deleting a queue notifies its consumer")
def cancelled_by_broker(place):
    channel, deleter = place.channel(), place.channel()
    queue = deleter.queue(place.name, exclusive=True)
    tag = channel.consume(queue)
    deleter.delete(queue)
    equal(channel.cancelled(), tag, "whom the broker cancelled")


@feature("an exclusive consumer excludes other consumers")
def exclusive_consumer(place):
    channel, other = place.channel(), place.channel()
    queue = channel.queue(place.name, exclusive=True)
    channel.consume(queue, exclusive=True)
    refused(403, f"queue '{queue}' in vhost '/' in exclusive use", lambda: other.consume(queue), "a second consumer")


@feature("single active consumer, with failover")
def single_active(place):
    sender = place.channel("confirm")
    queue = sender.queue(place.name, exclusive=True, arguments={"x-single-active-consumer": True})
    first, second = place.channel(), place.channel()
    first.consume(queue)
    second.consume(queue)
    sender.confirmed(queue, b"1", b"2")
    equal(bodies(first.take(2)), [b"1", b"2"], "messages of the first")
    equal(second.take(1, deadline_s=0.2), [], "messages of the second")
    first.close()
    equal(bodies(second.take(2)), [b"1", b"2"], "messages of the second when the first is gone")


@feature("a consumer with a higher priority goes first")
def consumer_priority(place):
    sender = place.channel("confirm")
    queue = sender.queue(place.name, exclusive=True)
    low, high = place.channel(), place.channel()
    low.consume(queue)
    high.qos(2)
    high.consume(queue, arguments={"x-priority": 10})
    for number in range(4):
        sender.confirmed(queue, b"%d" % number)
    equal(bodies(high.take(2)), [b"0", b"1"], "messages of the one with priority")
    equal(bodies(low.take(2)), [b"2", b"3"], "messages of the other")


@feature("two consumers share a queue in turn")
def shared(place):
    sender = place.channel("confirm")
    queue = sender.queue(place.name, exclusive=True)
    both = place.channel(), place.channel()
    for channel in both:
        channel.qos(100)
        channel.consume(queue)
    sender.confirmed(queue, *(b"%d" % number for number in range(20)))
    seen = [bodies(channel.take(10)) for channel in both]
    equal([len(part) for part in seen], [10, 10], "messages of each")
    expect(sorted(map(int, seen[0] + seen[1])) == list(range(20)), lambda: f"every message once: {seen}")


@feature("a stream: repeatable reads from any offset")
def stream(place):
    channel = place.channel("confirm")
    queue = channel.queue(place.name, durable=True, arguments={"x-queue-type": "stream"})
    channel.confirmed(queue, *(b"%d" % number for number in range(20)))
    for start, first in [("first", 0), (15, 15), ("first", 0)]:
        reader = place.channel()
        reader.qos(100)
        reader.consume(queue, arguments={"x-stream-offset": start})
        messages = reader.take(20 - first)
        equal(bodies(messages), [b"%d" % number for number in range(first, 20)], f"messages from {start}")
        equal([message.headers["x-stream-offset"] for message in messages], list(range(first, 20)), "offsets")
        reader.close()
    channel.delete(queue)
