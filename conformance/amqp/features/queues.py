# SPDX-License-Identifier: Apache-2.0
"""Queues: declaration, inspection, errors, length limits and deletion."""

import select

from case import equal, expect
from client import Message, bodies
from features.listing import feature, refused


@feature("queues: redeclared, inequivalent, counted, purged, deleted if empty and unused")
def queue_rules(place):
    channel = place.channel("confirm")
    equal(channel.declare(place.name, durable=True), (place.name, 0, 0), "a new queue")
    channel.confirmed(place.name, b"1", b"2", b"3")
    equal(channel.declare(place.name, durable=True), (place.name, 3, 0), "declared again")
    place.channel().consume(place.channel().queue(exclusive=True))
    refused(
        406, f"inequivalent arg 'durable' for queue '{place.name}' in vhost '/': received 'false' but current is 'true'",
        lambda: place.channel().declare(place.name), "another durability",
    )
    refused(
        406, "inequivalent arg 'x-message-ttl'", lambda: place.channel().declare(place.name, durable=True, arguments={"x-message-ttl": 5}),
        "another argument",
    )
    refused(404, f"no queue '{place.name}.not'", lambda: place.channel().ready(place.name + ".not"), "looking for one that is not there")
    refused(403, "reserved prefix 'amq.*'", lambda: place.channel().queue("amq." + place.name), "a reserved name")
    refused(406, "not empty", lambda: place.channel().delete(place.name, if_empty=True), "deleting it while it is not empty")
    equal(channel.purge(place.name), 3, "purged messages")
    user = place.channel()
    user.consume(place.name)
    equal(channel.declare(place.name, passive=True), (place.name, 0, 1), "with a consumer")
    refused(406, "in use", lambda: place.channel().delete(place.name, if_unused=True), "deleting it while it is used")
    channel.confirmed(place.name, b"4")
    user.one()
    user.close()
    equal(channel.delete(place.name), 1, "messages that went with it")
    equal(channel.delete(place.name), 0, "messages that went with nothing")


@feature("server-named queues; an exclusive queue is locked to its connection and deleted with it")
def exclusive_queue(place):
    channel = place.channel()
    owner = place.other()
    queue = owner.channel().queue("", exclusive=True)
    expect(queue.startswith("amq.gen-") and len(queue) == 30, lambda: f"the name is {queue}")
    for call, what in [
        (lambda: place.channel().ready(queue), "looking at it"),
        (lambda: place.channel().consume(queue), "consuming from it"),
        (lambda: place.channel().delete(queue), "deleting it"),
    ]:
        refused(405, f"cannot obtain exclusive access to locked queue '{queue}'", call, what)
    channel.send(queue, b"anybody may publish")
    owner.disconnect()
    refused(404, "no queue", lambda: place.channel().ready(queue), "looking for it afterwards")


@feature("an auto-delete queue is deleted only when its last consumer leaves")
def auto_delete(place):
    channel, watcher = place.channel(), place.channel()
    queue = channel.queue(place.name, auto_delete=True)
    first, second = channel.consume(queue), channel.consume(queue)
    channel.cancel(first)
    equal(watcher.ready(queue), 0, "messages while one consumer is left")
    channel.cancel(second)
    refused(404, "no queue", lambda: watcher.ready(queue), "looking for it afterwards")


@feature("a full queue drops its oldest messages")
def max_length(place):
    channel = place.channel("confirm")
    queue = channel.queue(place.name, exclusive=True, arguments={"x-max-length": 3})
    channel.confirmed(queue, *(b"%d" % number for number in range(10)))
    equal(bodies(channel.drain(queue)), [b"7", b"8", b"9"], "by number")
    queue = channel.queue(place.name + ".bytes", exclusive=True, arguments={"x-max-length-bytes": 250})
    channel.confirmed(queue, *(b"%d" % number * 100 for number in range(5)))
    equal([body[:1] for body in bodies(channel.drain(queue))], [b"3", b"4"], "by bytes")


@feature("messages with a priority go first")
def priorities(place):
    channel = place.channel("confirm")
    queue = channel.queue(place.name, exclusive=True, arguments={"x-max-priority": 5})
    given = [1, None, 5, 3, 9, 3, 0, 1]
    channel.publish(
        *(Message(b"%d" % at, {"priority": priority}, "", queue) for at, priority in enumerate(given))
    )
    equal(channel.settled(), ["ack"] * len(given), "outcomes")
    # A priority above the queue's maximum counts as the maximum; no priority counts as 0.
    equal(bodies(channel.drain(queue)), [b"%d" % at for at in (2, 4, 3, 5, 0, 7, 1, 6)], "messages")


@feature("an unused queue expires (x-expires)")
def expiring_queue(place):
    channel = place.channel()
    queue = channel.queue(place.name, arguments={"x-expires": 800})
    tag = channel.consume(queue)
    # A queue in use does not expire.
    select.select([], [], [], 1.2)
    equal(place.channel().ready(queue), 0, "messages while it has a consumer")
    channel.cancel(tag)
    # Polling would count as use, so just wait.
    select.select([], [], [], 1.2)
    refused(404, "no queue", lambda: place.channel().ready(queue), "looking for it afterwards")
