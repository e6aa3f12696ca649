# SPDX-License-Identifier: Apache-2.0
"""Moves in from two brokers of Apache RocketMQ with a link, through a kill of either side.

The link's user may only read. At the cut-over the source still holds a timer, retries of both kinds, and a dead letter.
"""

import contextlib
import io
import os
import struct
import time
import zlib
from typing import NamedTuple

from brokers import ADMIN, READY_S_MAX, Apache, Polylog, accepts, lines
from case import ALONE, Case, Refused, equal, until
from link import Link
from ports import free_port
from wire import AUTH_CREATE_ACL, AUTH_CREATE_USER, Wire

SEND, PULL, COMMITTED, COMMIT, SEND_BACK, GROUP_CONFIG, POP = 10, 11, 14, 15, 36, 352, 200_050
NOTHING_FOUND = (17, 19, 210)
ZLIB_BODY = 0x301
READER = ("reader", "reader-secret")
# Each broker adds these properties to a message.
OF_BROKER = ("CLUSTER", "MSG_REGION", "TRACE_ON")


class Message(NamedTuple):
    offset: int
    flag: int
    born_ms: int
    store_ms: int
    reconsume_times: int
    body: bytes
    properties: dict


def decode(body):
    """Yields each stored message with its physical offset."""
    stream = io.BytesIO(body)

    def take(layout):
        return struct.unpack(">" + layout, stream.read(struct.calcsize(">" + layout)))

    while stream.tell() < len(body):
        flag, offset, physical, system, born_ms, store_ms, reconsume_times = take("16xiqqiq8xq8xi8x")
        payload, _topic, text = (stream.read(take(width)[0]) for width in "iBh")
        pairs = dict(pair.split("\1") for pair in text.decode().split("\2") if pair)
        properties = {name: value for name, value in pairs.items() if name not in OF_BROKER}
        payload = zlib.decompress(payload) if system & 1 else payload
        yield Message(offset, flag, born_ms, store_ms, reconsume_times, payload, properties), physical


def send(wire, queue, body, topic="orders", system=0, born_ms=1234, **properties):
    properties = {"UNIQ_KEY": os.urandom(16).hex().upper(), "TAGS": "paid", "KEYS": "k1 k2", "own": "x", **properties}
    fields = {"producerGroup": "shop", "topic": topic, "defaultTopic": "TBW102", "defaultTopicQueueNums": 1}
    fields |= {"queueId": queue, "sysFlag": system, "bornTimestamp": born_ms, "flag": 7}
    wire.call(SEND, {**fields, "properties": "".join(f"{name}\1{value}\2" for name, value in properties.items())}, body)


def fetched(wire, code, fields):
    try:
        return list(decode(wire.call(code, fields)[1]))
    except Refused as refused:
        if refused.code in NOTHING_FOUND:
            return []
        raise


def pull(wire, topic, queue, offset):
    fields = {"consumerGroup": "billing", "topic": topic, "queueId": queue, "queueOffset": offset, "maxMsgNums": 32}
    usual = {"sysFlag": 4, "commitOffset": 0, "suspendTimeoutMillis": 0, "subscription": "*", "subVersion": 0}
    return fetched(wire, PULL, {**fields, **usual})


def read(wire, topic, queue=0):
    messages = []
    while page := pull(wire, topic, queue, messages[-1].offset + 1 if messages else 0):
        messages += [message for message, _ in page]
    return messages


def bodies(wire, topic):
    return [message.body for message in read(wire, topic)]


def pop(wire, count, invisible_ms):
    fields = {"consumerGroup": "shipping", "topic": "parcels", "queueId": -1, "maxMsgNums": count, "initMode": 0}
    timing = {"invisibleTime": invisible_ms, "pollTime": 0, "bornTime": round(time.time() * 1000)}
    return [message.body for message, _ in fetched(wire, POP, {**fields, **timing})]


@contextlib.contextmanager
def second_broker(source):
    port = free_port()
    replicas = free_port()
    own = {"brokerName": "broker-b", "listenPort": port, "haListenPort": replicas, "storePathRootDir": f"{source.data_dir}/b"}
    process = source.java("broker.BrokerStartup", "-c", source.file("b.conf", lines({**source.config(), **own})))
    try:
        until(lambda: accepts(f"127.0.0.1:{port}"), READY_S_MAX, source.log)
        yield f"127.0.0.1:{port}"
    finally:
        process.kill()
        process.wait()


def fill(wire):
    wire.call(AUTH_CREATE_USER, {"username": READER[0]}, {"password": READER[1], "userType": "Normal"})
    entries = [{"resource": f"{kind}:*", "actions": ["Sub", "Get", "List"], "decision": "Allow"} for kind in ("Topic", "Group")]
    subject = {"subject": f"User:{READER[0]}"}
    wire.call(AUTH_CREATE_ACL, subject, {**subject, "policies": [{"entries": entries}]})
    wire.create_topic("orders", 2)
    wire.create_group("billing", retryMaxTimes=5)
    for number in range(200):
        send(wire, number % 2, str(number).encode())
    send(wire, 1, zlib.compress(b"large" * 10_000), system=ZLIB_BODY)


def leave_unfinished_work(wire):
    """Leaves a retry and a dead letter of `billing`, and an unacknowledged message of `shipping`."""
    for (_, physical), level in zip(pull(wire, "orders", 0, 0), (1, -1)):
        wire.call(SEND_BACK, {"offset": physical, "group": "billing", "delayLevel": level, "originTopic": "orders"})
    wire.create_topic("parcels")
    wire.create_group("shipping")
    for body in (b"lost", b"waiting"):
        send(wire, 0, body, "parcels")
    equal(until(lambda: pop(wire, 1, 5000), 60, "a message pops"), [b"lost"], "the popped message")


def move_in(shared):
    shared.program("apache")
    with Apache(admin=ADMIN) as source, second_broker(source) as other, Polylog() as target:
        masters = [source.broker_address, other]
        for address in masters:
            with Wire(address, user=ADMIN) as wire:
                fill(wire)
        with Wire(source.address) as wire:
            until(lambda: b"broker-b" in wire.call(105, {"topic": "orders"})[1], READY_S_MAX, "both brokers have routes")
        login = {"remote_user": READER[0], "remote_password": READER[1]}
        link = Link(target, "old", kind="rocketmq", addresses=[source.address], topics=["*"], **login)
        link.await_state("running")
        with Wire(masters[0], user=ADMIN) as wire:
            for number in range(600):
                send(wire, 0, b"during the kill")
                if number == 300:
                    target.kill()
        target.start()
        source.kill()
        link.until(lambda: link.status()["state"] != "running", "the link misses a broker")
        source.start()
        link.await_state("running")
        with Wire(masters[0], user=ADMIN) as first, Wire(masters[1], user=ADMIN) as second, Wire(target.address) as ours:
            cut_over(link, first, second, ours)


def cut_over(link, first, second, ours):
    send(first, 0, b"after the kill")
    second.call(COMMIT, {"consumerGroup": "billing", "topic": "orders", "queueId": 1, "commitOffset": 42})
    leave_unfinished_work(first)
    link.switch()
    for queue, (theirs, number) in enumerate((wire, number) for wire in (first, second) for number in (0, 1)):
        equal(read(ours, "orders", queue), read(theirs, "orders", number), f"the messages of queue {queue}")
    position = ours.call(COMMITTED, {"consumerGroup": "billing", "topic": "orders", "queueId": 3})[0]["offset"]
    equal(position, "42", "the group's position in the second broker's second queue")
    equal(b'"retryMaxTimes":5' in ours.call(GROUP_CONFIG, {"group": "billing"})[1], True, "the group's settings arrived")
    send(first, 0, b"timer", TIMER_DELAY_SEC="2")
    send(ours, 0, b"new")
    link.until(lambda: b"timer" in bodies(ours, "orders"), "the timer arrives as a copy")
    equal(sorted(bodies(ours, "orders")[701:]), [b"new", b"timer"], "the messages after the cut-over")
    link.until(lambda: bodies(ours, "%RETRY%billing") == [b"0"], "the retry arrives")
    link.until(lambda: bodies(ours, "%DLQ%billing") == [b"2"], "the dead letter arrives")
    popped = []
    link.until(lambda: popped.extend(pop(ours, 32, 3_600_000)) or len(popped) > 1, "the POP group gets its rest")
    equal(sorted(popped), [b"lost", b"waiting"], "the messages of the POP group")
    link.await_caught_up()
    link.expect_verified()


def cases(shared):
    title = "from two brokers with ACLs, through a kill of either side"
    case = Case("rocketmq/import/apache", "link", "", title, lambda: move_in(shared), lane=ALONE, peer=False, retries=False)
    return [case] if shared.includes("apache") else []
