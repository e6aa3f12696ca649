# SPDX-License-Identifier: Apache-2.0
"""The cases that need three nodes."""

import itertools

import cluster
import pika
from case import ALONE, Case, equal, until

CONNECTION_FORCED = 320
PERSISTENT = pika.BasicProperties(delivery_mode=2)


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


def cases(shared):
    return [Case("amqp/cluster/rolling restart", "pika", "", "", lambda: rolling_restart(shared), ALONE)] if cluster.IS_ON else []
