# SPDX-License-Identifier: Apache-2.0
"""Messages arrive unchanged: bodies, properties, headers, order."""

import random
from datetime import datetime, timezone

from case import equal
from client import Message, bodies
from features.listing import feature

FRAME_BYTES_MAX = 131_072


@feature("bodies of 0 bytes to 1 MiB, around the size of a frame")
def body_sizes(place):
    channel = place.channel("confirm")
    queue = channel.queue(place.name, exclusive=True)
    # Each frame costs eight bytes.
    sizes = [0, 1, FRAME_BYTES_MAX - 9, FRAME_BYTES_MAX - 8, FRAME_BYTES_MAX - 7, 2 * (FRAME_BYTES_MAX - 8), 1 << 20]
    sent = [random.Random(size).randbytes(size) for size in sizes]
    channel.confirmed(queue, *sent)
    equal(bodies(channel.drain(queue)) == sent, True, "bodies came as they were sent")


@feature("every property comes back")
def properties(place):
    channel = place.channel("confirm")
    queue = channel.queue(place.name, exclusive=True)
    given = {
        "content_type": "text/plain", "content_encoding": "utf-8", "headers": {"name": "value"}, "delivery_mode": 2, "priority": 5,
        "correlation_id": "correlation", "reply_to": "somewhere", "expiration": "600000", "message_id": "id-1",
        "timestamp": 1_700_000_000, "type": "kind", "user_id": "guest", "app_id": "conformance",
    }
    channel.confirmed(queue, b"body", **given)
    message = channel.get(queue)
    equal(message.properties, given, "properties")
    equal((message.body, message.exchange, message.key, message.redelivered, message.left), (b"body", "", queue, False, 0), "the rest")


@feature("headers of every type: text, numbers, bytes, times, null, arrays, tables")
def headers(place):
    channel = place.channel("confirm")
    queue = channel.queue(place.name, exclusive=True)
    given = {
        "text": "žluťoučký kůň", "empty": "", "small": 5, "negative": -70_000, "large": 1 << 40, "fraction": 1.5, "yes": True, "no": False,
        "null": None, "bytes": b"\x00\xff\xfe", "time": datetime(2024, 2, 29, 12, 0, tzinfo=timezone.utc), "array": [1, "two", [3, None]],
        "table": {"inner": {"deep": "value"}, "number": 7}, "nothing": {},
    }
    if not place.client.says_fractions:
        del given["fraction"]
    channel.confirmed(queue, b"", headers=given)
    equal(channel.get(queue).headers, given, "headers")


@feature("5,000 messages on one channel arrive in order")
def order(place):
    channel = place.channel()
    queue = channel.queue(place.name, exclusive=True)
    channel.consume(queue, no_ack=True)
    for start in range(0, 5000, 500):
        channel.publish(*(Message(b"%d" % number, key=queue) for number in range(start, start + 500)))
    seen = channel.take(5000)
    equal([int(message.body) for message in seen] == list(range(5000)), True, "messages came in their order")
