# SPDX-License-Identifier: Apache-2.0
"""Routing of messages to queues."""

from case import equal, expect
from client import Message, bodies
from features.listing import feature, refused


def queues(channel, name, count):
    return [channel.queue(f"{name}.{number}", exclusive=True) for number in range(count)]


def seen(channel, all_queues):
    """Each queue's bodies, joined into one string."""
    return [b" ".join(bodies(channel.drain(queue))).decode() for queue in all_queues]


@feature("a direct exchange: exact key match; unbinding")
def direct(place):
    channel = place.channel("confirm")
    channel.exchange(place.name, "direct")
    one, two, both = all_queues = queues(channel, place.name, 3)
    for queue, key in [(one, "1"), (two, "2"), (both, "1"), (both, "2"), (both, "1")]:
        channel.bind(queue, place.name, key)
    for key in ("1", "2", "3", ""):
        channel.confirmed(key, b"k" + key.encode(), exchange=place.name)
    equal(seen(channel, all_queues), ["k1", "k2", "k1 k2"], "messages")
    channel.unbind(both, place.name, "1")
    channel.unbind(both, place.name, "never bound")
    for key in ("1", "2"):
        channel.confirmed(key, b"k" + key.encode(), exchange=place.name)
    equal(seen(channel, all_queues), ["k1", "k2", "k2"], "messages without a binding")
    channel.delete_exchange(place.name)


@feature("a fanout exchange: to every queue, whatever the key")
def fanout(place):
    channel = place.channel("confirm")
    channel.exchange(place.name, "fanout", auto_delete=True)
    all_queues = queues(channel, place.name, 5)
    for queue in all_queues:
        channel.bind(queue, place.name)
    channel.confirmed("any", b"1", b"2", exchange=place.name)
    equal(seen(channel, all_queues), ["1 2"] * 5, "messages")
    for queue in all_queues:
        channel.delete(queue)
    # Removing the last binding auto-deleted the exchange.
    refused(404, "no exchange", lambda: channel.exchange(place.name, "fanout", passive=True), "the exchange")


@feature("a topic exchange: * is one word, # any number of them")
def topic(place):
    channel = place.channel("confirm")
    channel.exchange(place.name, "topic")
    patterns = ["stock.usd.*", "*.usd.#", "#", "#.nyse", "stock", "*.*", "", "#.usd.#.nyse"]
    all_queues = queues(channel, place.name, len(patterns))
    for queue, pattern in zip(all_queues, patterns):
        channel.bind(queue, place.name, pattern)
    for key in ("stock.usd.nyse", "stock.usd", "stock", "", "a.b.usd.c.nyse", "stock.usd."):
        channel.confirmed(key, key.encode() or b"-", exchange=place.name)
    equal(
        dict(zip(patterns, seen(channel, all_queues))),
        {
            "stock.usd.*": "stock.usd.nyse stock.usd.",
            "*.usd.#": "stock.usd.nyse stock.usd stock.usd.",
            "#": "stock.usd.nyse stock.usd stock - a.b.usd.c.nyse stock.usd.",
            "#.nyse": "stock.usd.nyse a.b.usd.c.nyse",
            "stock": "stock",
            "*.*": "stock.usd",
            "": "-",
            "#.usd.#.nyse": "stock.usd.nyse a.b.usd.c.nyse",
        },
        "messages",
    )
    channel.delete_exchange(place.name)


@feature("a headers exchange: x-match all and any")
def headers_exchange(place):
    channel = place.channel("confirm")
    channel.exchange(place.name, "headers")
    every, some, there = all_queues = queues(channel, place.name, 3)
    channel.bind(every, place.name, arguments={"x-match": "all", "kind": "report", "pages": 3})
    channel.bind(some, place.name, arguments={"x-match": "any", "kind": "report", "pages": 3})
    channel.bind(there, place.name, arguments={"x-match": "all", "kind": None})
    for body, given in [
        (b"1", {"kind": "report", "pages": 3, "more": True}),
        (b"2", {"kind": "report"}),
        (b"3", {"pages": 3}),
        (b"4", {"pages": 4}),
        (b"5", {"kind": "letter"}),
        (b"6", {}),
    ]:
        channel.confirmed("", body, exchange=place.name, headers=given)
    equal(seen(channel, all_queues), ["1", "1 2 3", "1 2 5"], "messages")
    channel.delete_exchange(place.name)


@feature("exchange-to-exchange bindings, including cycles: one copy per queue")
def exchange_bindings(place):
    channel = place.channel("confirm")
    names = [f"{place.name}.{letter}" for letter in "abc"]
    for name in names:
        channel.exchange(name, "topic")
    for source, destination in [(0, 1), (1, 2), (2, 0)]:
        channel.bind_exchange(names[destination], names[source], "#")
    all_queues = queues(channel, place.name, 2)
    channel.bind(all_queues[0], names[0], "#")
    channel.bind(all_queues[0], names[2], "#")
    channel.bind(all_queues[1], names[2], "other")
    channel.confirmed("key", b"1", exchange=names[0])
    channel.confirmed("other", b"2", exchange=names[1])
    equal(seen(channel, all_queues), ["1 2", "2"], "messages")
    channel.unbind_exchange(names[1], names[0], "#")
    channel.unbind_exchange(names[0], names[2], "#")
    channel.confirmed("other", b"3", exchange=names[0])
    equal(seen(channel, all_queues), ["3", ""], "messages without two bindings")
    for name in names:
        channel.delete_exchange(name)


@feature("an alternate exchange receives unroutable messages")
def alternate(place):
    channel = place.channel("confirm")
    channel.exchange(place.name + ".rest", "fanout")
    channel.exchange(place.name, "direct", arguments={"alternate-exchange": place.name + ".rest"})
    all_queues = queues(channel, place.name, 2)
    channel.bind(all_queues[0], place.name, "known")
    channel.bind(all_queues[1], place.name + ".rest")
    channel.confirmed("known", b"1", exchange=place.name, mandatory=True)
    channel.confirmed("unknown", b"2", exchange=place.name, mandatory=True)
    equal(seen(channel, all_queues), ["1", "2"], "messages")
    equal(channel.returned(deadline_s=0.1), [], "returned messages")
    channel.delete_exchange(place.name)
    channel.delete_exchange(place.name + ".rest")


@feature("a consistent-hash exchange: stable routing per key, shares by weight")
def consistent_hash(place):
    channel = place.channel("confirm")
    channel.exchange(place.name, "x-consistent-hash")
    light, heavy = all_queues = queues(channel, place.name, 2)
    channel.bind(light, place.name, "1")
    channel.bind(heavy, place.name, "3")
    for _ in range(2):
        channel.publish(*(Message(b"%d" % at, {}, place.name, f"key-{at}") for at in range(100)))
    equal(channel.settled(), ["ack"] * 200, "outcomes")
    seen = [bodies(channel.drain(queue)) for queue in all_queues]
    equal(sorted(seen[0] + seen[1], key=int), [b"%d" % at for at in range(100) for _ in range(2)], "messages of both")
    expect(not set(seen[0]) & set(seen[1]), "a key that went to both queues")
    expect(10 < len(seen[0]) < 100, lambda: f"the light queue has {len(seen[0])} of 200")
    channel.delete_exchange(place.name)


@feature("extra routing keys in the CC and BCC headers")
def carbon_copies(place):
    channel = place.channel("confirm")
    all_queues = queues(channel, place.name, 4)
    channel.confirmed(all_queues[0], b"1", headers={"CC": all_queues[1:3], "BCC": [all_queues[3], all_queues[0]]})
    messages = [channel.drain(queue) for queue in all_queues]
    equal([bodies(part) for part in messages], [[b"1"]] * 4, "messages")
    equal([part[0].headers for part in messages], [{"CC": all_queues[1:3]}] * 4, "headers: BCC is gone")


@feature("exchanges: redeclared, inequivalent, in use, internal, unknown, reserved")
def exchange_rules(place):
    def channel():
        return place.channel("confirm")

    channel().exchange(place.name, "direct", durable=True)
    channel().exchange(place.name, "direct", durable=True)
    channel().exchange(place.name, passive=True)
    refused(406, "inequivalent arg 'type'", lambda: channel().exchange(place.name, "fanout", durable=True), "another type")
    refused(406, "inequivalent arg 'durable'", lambda: channel().exchange(place.name, "direct"), "another durability")
    refused(406, "invalid exchange type 'nothing'", lambda: channel().exchange(place.name + ".new", "nothing"), "a type that is none")
    refused(403, "reserved prefix 'amq.*'", lambda: channel().exchange("amq." + place.name), "a reserved name")
    user = channel()
    user.bind(user.queue(place.name, exclusive=True), place.name, "key")
    refused(406, "in use", lambda: channel().delete_exchange(place.name, if_unused=True), "deleting it while it is used")
    channel().delete_exchange(place.name)
    channel().delete_exchange(place.name)
    inner = place.channel()
    inner.exchange(place.name + ".inner", "fanout", internal=True, auto_delete=True)
    inner.send("", b"", exchange=place.name + ".inner")
    equal(inner.closed()[0], 403, "publishing to an internal exchange")
    channel().delete_exchange(place.name + ".inner")
