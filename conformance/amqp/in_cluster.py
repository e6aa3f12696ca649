# SPDX-License-Identifier: Apache-2.0
"""The cases that need three nodes."""

import functools
import itertools

import cluster
import pika
from case import ALONE, Case, equal, until

CONNECTION_FORCED = 320
PERSISTENT = pika.BasicProperties(delivery_mode=2)


def connect(node):
    host, port = node.served_at("amqp").rsplit(":", 1)
    return pika.BlockingConnection(pika.ConnectionParameters(host, int(port)))


def open_channel(broker):
    """A confirming channel on the next node that accepts the connection."""

    def attempt():
        try:
            channel = pika.BlockingConnection(pika.ConnectionParameters(*broker.host_port)).channel()
            channel.confirm_delivery()
            return channel
        except pika.exceptions.AMQPError:
            return None

    return until(attempt, 60, "a node accepts the connection")


def rolling_restart(shared):
    """A publisher sees no failure but the close with 320, and every confirmed message stays, in order."""
    with shared.fresh() as broker:
        channel, numbers, confirmed, codes = open_channel(broker), itertools.count(), [], set()
        channel.queue_declare("rolling", durable=True)

        def publish():
            nonlocal channel
            body = b"%d" % next(numbers)
            try:
                channel.basic_publish("", "rolling", body, PERSISTENT, mandatory=True)
                confirmed.append(body)
            except pika.exceptions.ConnectionClosedByBroker as closed:
                codes.add(closed.reply_code)
                channel = open_channel(broker)

        cluster.rolling_restart(broker, publish)
        equal(codes, {CONNECTION_FORCED}, "the codes of the closes")
        stored = iter(lambda: channel.basic_get("rolling", auto_ack=True)[2], None)
        equal([body for body in stored if body in confirmed], confirmed, "the confirmed messages")


def killed_owner(shared):
    """A client of another node keeps its channel and its consumer, and may still acknowledge its lost delivery."""
    with shared.fresh() as broker:
        owner = cluster.owners(broker.nodes[0])[0]
        channel = connect(broker.nodes[owner - 1]).channel()
        channel.confirm_delivery()
        channel.queue_declare("kept", durable=True)
        channel.basic_publish("", "kept", b"held", PERSISTENT)
        deliveries = channel.consume("kept", inactivity_timeout=60)
        lost, _, _ = next(deliveries)
        broker.nodes[owner].process.kill()
        again, _, body = next(deliveries)
        equal((body, again.redelivered), (b"held", True), "the delivery after the kill")
        channel.basic_ack(lost.delivery_tag)
        channel.basic_reject(again.delivery_tag)
        channel.basic_publish("", "kept", b"after", PERSISTENT)
        equal([next(deliveries)[2] for _ in range(2)], [b"held", b"after"], "the deliveries after the late ack")


def close_and_reuse(shared):
    """After a close-ok, a client of another node finds the delivery requeued and the exclusive queue deleted.

    The closing client's node must forward the release, while the other client talks to the owner and can overtake it.
    """
    with shared.fresh() as broker:
        owner = cluster.owners(broker.nodes[0])[0]
        with connect(broker.nodes[owner]) as staying:
            channel = staying.channel()
            channel.queue_declare("work")
            for _ in range(100):
                channel.basic_publish("", "work", b"task")
                channel.queue_declare("work", passive=True)
                with connect(broker.nodes[owner - 1]) as leaving:
                    with leaving.channel() as holder:
                        holder.queue_declare("lock", exclusive=True)
                        equal(holder.basic_get("work")[2], b"task", "the first delivery")
                    equal(channel.basic_get("work", auto_ack=True)[2], b"task", "the delivery after the channel's close")
                channel.queue_declare("lock", exclusive=True)
                channel.queue_delete("lock")


def cases(shared):
    if not cluster.IS_ON:
        return []
    runs = {"rolling restart": rolling_restart, "killed owner": killed_owner, "close and reuse": close_and_reuse}
    return [Case(f"amqp/cluster/{name}", "pika", "", "", functools.partial(run, shared), ALONE) for name, run in runs.items()]
