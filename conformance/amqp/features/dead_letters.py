# SPDX-License-Identifier: Apache-2.0
"""Dead-lettering of expired, rejected and overflowing messages."""

from case import equal, expect
from client import bodies
from features.listing import feature


def graveyard(place, **arguments):
    """Returns a channel, a queue, and its dead-letter queue, which has a consumer."""
    channel = place.channel("confirm")
    dead = channel.queue(place.name + ".dead", exclusive=True)
    arguments = {name.replace("_", "-"): value for name, value in arguments.items()}
    given = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead, **arguments}
    queue = channel.queue(place.name, exclusive=True, arguments=given)
    channel.consume(dead, no_ack=True)
    return channel, queue, dead


def death(message):
    """The newest entry of x-death without its time."""
    entry = dict(message.headers["x-death"][0])
    expect(entry.pop("time").year >= 2024, lambda: f"its time: {message.headers}")
    return entry


@feature("a rejected message goes to the dead-letter exchange, with its history")
def rejected(place):
    channel, queue, _ = graveyard(place)
    channel.confirmed(queue, b"1", headers={"mine": "stays"}, message_id="m")
    channel.reject(channel.get(queue, no_ack=False), requeue=False)
    letter = channel.one()
    equal((letter.body, letter.exchange, letter.properties["message_id"]), (b"1", "", "m"), "the letter")
    equal(
        death(letter),
        {"count": 1, "reason": "rejected", "queue": queue, "exchange": "", "routing-keys": [queue]},
        "its death",
    )
    first = {name: value for name, value in letter.headers.items() if name != "x-death"}
    equal(
        first,
        {"mine": "stays", "x-first-death-exchange": "", "x-first-death-queue": queue, "x-first-death-reason": "rejected",
         "x-last-death-exchange": "", "x-last-death-queue": queue, "x-last-death-reason": "rejected"},
        "its other headers",
    )


@feature("a message's own expiration, a queue's x-message-ttl: the shorter wins")
def expired(place):
    channel, queue, _ = graveyard(place, x_message_ttl=400)
    channel.confirmed(queue, b"short", expiration="100")
    channel.confirmed(queue, b"long", expiration="60000")
    channel.confirmed(queue, b"none")
    letters = channel.take(3, deadline_s=5)
    equal(bodies(letters), [b"short", b"long", b"none"], "letters")
    equal([death(letter)["reason"] for letter in letters], ["expired"] * 3, "reasons")
    equal([death(letter).get("original-expiration") for letter in letters], ["100", "60000", None], "what they were sent with")
    equal(["expiration" in letter.properties for letter in letters], [False] * 3, "whether they can expire again")


@feature("a message dropped by a full queue is dead-lettered")
def pushed_out(place):
    channel, queue, _ = graveyard(place, x_max_length=1)
    channel.confirmed(queue, b"1")
    channel.confirmed(queue, b"2")
    letter = channel.one()
    equal((letter.body, death(letter)["reason"]), (b"1", "maxlen"), "the letter")


@feature("x-death counts retries between two queues")
def retry_circle(place):
    channel = place.channel("confirm")
    work, wait = place.name, place.name + ".wait"
    channel.queue(work, exclusive=True, arguments={"x-dead-letter-exchange": "", "x-dead-letter-routing-key": wait})
    channel.queue(
        wait, exclusive=True, arguments={"x-message-ttl": 50, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": work}
    )
    channel.consume(work)
    channel.confirmed(work, b"try")
    for tries in range(4):
        message = channel.one()
        seen = {(entry["queue"], entry["reason"]): entry["count"] for entry in message.headers.get("x-death", [])}
        equal(seen, {(work, "rejected"): tries, (wait, "expired"): tries} if tries else {}, f"the history at try {tries}")
        channel.nack(message, requeue=False)


@feature("a quorum queue enforces its delivery limit")
def delivery_limit(place):
    channel = place.channel("confirm")
    dead = channel.queue(place.name + ".dead", exclusive=True)
    queue = channel.queue(
        place.name, durable=True,
        arguments={
            "x-queue-type": "quorum", "x-delivery-limit": 2, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead,
        },
    )
    channel.confirmed(queue, b"poison")
    channel.consume(dead, no_ack=True)
    worker = place.channel()
    worker.qos(1)
    worker.consume(queue)
    counts = []
    for _ in range(3):
        message = worker.one()
        counts.append(message.headers.get("x-delivery-count", 0))
        worker.nack(message, requeue=True)
    equal(counts, [0, 1, 2], "x-delivery-count")
    equal(death(channel.one())["reason"], "delivery_limit", "the reason")
    channel.delete(queue)
