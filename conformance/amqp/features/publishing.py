# SPDX-License-Identifier: Apache-2.0
"""Publishing: confirms, returns, errors and transactions."""

from case import equal, expect
from client import bodies
from features.listing import feature, refused

NO_ROUTE = 312


@feature("500 persistent messages into a durable queue are confirmed, each once")
def confirms(place):
    channel = place.channel("confirm")
    queue = channel.queue(place.name, durable=True)
    channel.confirmed(queue, *(b"%d" % number for number in range(500)), delivery_mode=2)
    equal(channel.delete(queue), 500, "messages in the queue")


@feature("an unroutable mandatory message is returned, then confirmed")
def mandatory(place):
    channel = place.channel("confirm")
    given = {"headers": {"h": 1}, "message_id": "m"}
    channel.confirmed("nowhere." + place.name, b"lost", exchange="amq.direct", mandatory=True, **given)
    (back,) = channel.returned()
    equal((back.code, back.text), (NO_ROUTE, "NO_ROUTE"), "the reason")
    equal((back.body, back.exchange, back.key), (b"lost", "amq.direct", "nowhere." + place.name), "what came back")
    equal({name: back.properties.get(name) for name in given}, given, "its properties")
    # Without `mandatory`, the message is silently dropped.
    channel.confirmed("nowhere." + place.name, b"lost", exchange="amq.direct")
    equal(channel.returned(deadline_s=0.1), [], "returned messages")


@feature("a full reject-publish queue nacks the message")
def reject_publish(place):
    channel = place.channel("confirm")
    queue = channel.queue(place.name, exclusive=True, arguments={"x-max-length": 2, "x-overflow": "reject-publish"})
    channel.send(queue, b"1")
    equal(channel.settled(), ["ack"], "the outcome of the first")
    channel.send(queue, b"2")
    equal(channel.settled(), ["ack"], "the outcome of the second")
    channel.send(queue, b"3")
    equal(channel.settled(), ["nack"], "the outcome of the third")
    equal(bodies(channel.drain(queue)), [b"1", b"2"], "what the queue has")


@feature("publishing to a missing exchange closes the channel with 404")
def missing_exchange(place):
    channel, other = place.channel(), place.channel()
    channel.send("key", b"", exchange=place.name)
    equal(channel.closed(), (404, f"NOT_FOUND - no exchange '{place.name}' in vhost '/'"), "how the channel closed")
    expect(other.queue(exclusive=True), "the connection goes on")


@feature("a transaction is visible after commit and never after rollback")
def transactions(place):
    channel, watcher = place.channel("tx"), place.channel()
    queue = watcher.queue(place.name, exclusive=True)
    channel.send(queue, b"1", b"2")
    channel.rollback()
    channel.send(queue, b"3", b"4")
    # The broker has seen the publishes, but must not enqueue them before the commit.
    equal(watcher.ready(queue), 0, "messages before the commit")
    channel.commit()
    equal(watcher.ready(queue), 2, "messages after the commit")
    message = channel.get(queue, no_ack=False)
    equal(message.body, b"3", "the first message")
    channel.ack(message)
    channel.rollback()
    channel.ack(message)
    channel.commit()
    equal(bodies(watcher.drain(queue)), [b"4"], "what is left")
    refused(406, "channel is not transactional", place.channel().commit, "a commit elsewhere")
