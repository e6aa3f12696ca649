# SPDX-License-Identifier: Apache-2.0
"""Raw requests of share groups, to verify clients' effects and to send invalid input. These requests are flexible."""

import struct

from case import equal, until
from group_wire import GroupWire
from wire import METADATA

HEARTBEAT, FETCH, ACKNOWLEDGE, DESCRIBE_OFFSETS = 76, 78, 79, 90
GROUP_CONFIGS = 32
TAGS = b"\0"


def count(number):
    """A compact length: the unsigned varint of `number` + 1."""
    number, out = number + 1, bytearray()
    while number > 0x7F:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    return bytes(out + bytes([number]))


def text(value):
    return count(-1) if value is None else count(len(value.encode())) + value.encode()


def items(all_items):
    return count(-1) if all_items is None else count(len(all_items)) + b"".join(all_items)


class Flexible:
    """A cursor over a flexible answer, none of whose structures has a tagged field."""

    def __init__(self, reading):
        self.take, self.bytes = reading.take, reading.bytes
        self.bytes(1)

    def count(self):
        number, shift = 0, 0
        while (byte := self.take("B")) > 0x7F:
            number, shift = number | (byte & 0x7F) << shift, shift + 7
        return (number | byte << shift) - 1

    def skip_text(self):
        self.bytes(max(0, self.count()))

    def each(self, read):
        return [(read(), self.bytes(1))[0] for _ in range(self.count())]


class ShareWire(GroupWire):
    def flexible(self, api_key, version, body):
        answer = Flexible(self.ask(api_key, version, body + TAGS, flexible=True))
        answer.take("i")
        return answer

    def configure(self, group, **configs):
        """Sets group configs, whose names have underscores for dots, and waits until the broker shows them."""
        wanted = {name.replace("_", "."): str(value) for name, value in configs.items()}
        equal(self.change_configs(GROUP_CONFIGS, group, [(name, 0, value) for name, value in wanted.items()]), 0, "group configs")

        def shown():
            return {name: told[0] for name, told in self.describe_configs(GROUP_CONFIGS, group, list(wanted))[1].items()}

        until(lambda: shown() == wanted, 30, "the group has its configs")

    def topic_id(self, topic):
        answer = self.flexible(METADATA, 12, items([bytes(16) + text(topic) + TAGS]) + b"\0\0")
        answer.each(lambda: (answer.take("i"), answer.skip_text(), answer.take("i"), answer.skip_text()))
        answer.skip_text(), answer.take("i"), answer.count(), answer.take("h"), answer.skip_text()
        return answer.bytes(16)

    def share_heartbeat(self, group, member, epoch, topics=None, rack=None):
        """(error, member epoch, whether the answer assigns a partition)."""
        names = items(None if topics is None else [text(topic) for topic in topics])
        answer = self.flexible(HEARTBEAT, 1, text(group) + text(member) + struct.pack(">i", epoch) + text(rack) + names)
        error, _, _, (epoch, _) = answer.take("h"), answer.skip_text(), answer.skip_text(), answer.take("ii")
        return error, epoch, answer.take("b") > 0 and answer.count() > 0

    def share_fetch(self, group, member, epoch, topic_id, batches=(), records_max=500, wait_ms=0, is_renew=False):
        """The request's error, or (error, acknowledge error, [(first, last, count)]) of partition 0."""
        limits = struct.pack(">iiiiiib?", epoch, wait_ms, 1, 1 << 20, records_max, 500, 1, is_renew)
        answer = self.flexible(FETCH, 2, text(group) + text(member) + limits + acknowledgements(topic_id, batches) + items([]))
        error, _, _ = answer.take("h"), answer.skip_text(), answer.take("i")

        def partition():
            (_, error), _, acknowledge_error, _ = answer.take("ih"), answer.skip_text(), answer.take("h"), answer.skip_text()
            answer.bytes(9), answer.skip_text()
            return error, acknowledge_error, answer.each(lambda: answer.take("qqh"))

        topics = answer.each(lambda: (answer.bytes(16), answer.each(partition))[1])
        return error or next((told for partitions in topics for told in partitions), (0, 0, []))

    def share_acknowledge(self, group, member, epoch, topic_id, batches, is_renew=False):
        """The request's error, or else the error of partition 0."""
        body = text(group) + text(member) + struct.pack(">i?", epoch, is_renew) + acknowledgements(topic_id, batches)
        answer = self.flexible(ACKNOWLEDGE, 2, body)
        error, _, _ = answer.take("h"), answer.skip_text(), answer.take("i")
        return error or (answer.count(), answer.bytes(16), answer.count(), answer.take("ih"))[3][1]

    def share_offsets(self, group):
        """[(start offset, lag)] of all partitions that the group reads."""
        answer = self.flexible(DESCRIBE_OFFSETS, 1, items([text(group) + items(None) + TAGS]))

        def partition():
            (_, start, _, lag, _), _ = answer.take("iqiqh"), answer.skip_text()
            return start, lag

        answer.count(), answer.skip_text()
        topics = answer.each(lambda: (answer.skip_text(), answer.bytes(16), answer.each(partition))[2])
        return [told for partitions in topics for told in partitions]


def acknowledgements(topic_id, batches):
    """Partition 0 with its batches, each (first offset, last offset, types)."""
    batches = [struct.pack(">qq", first, last) + items([struct.pack(">b", each) for each in types]) + TAGS for first, last, types in batches]
    return items([topic_id + items([struct.pack(">i", 0) + items(batches) + TAGS]) + TAGS])
