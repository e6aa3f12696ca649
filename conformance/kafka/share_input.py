# SPDX-License-Identifier: Apache-2.0
"""Requests of share groups that no client library would send. Each gets Kafka's error code and changes nothing."""

import itertools

from case import Case, equal, expect, until
from records import Record
from share_wire import ShareWire
from wire import batch

ACCEPT, RELEASE, RENEW = 1, 2, 4
LAST_OFFSET = 2**63 - 1


class Member:
    """A member of the group that has the topic's name. The topic has the offsets 0 to 3."""

    def __init__(self, wire, name, member="member"):
        self.wire, self.ids, self.epochs = wire, (name, member), itertools.count()
        self.topic = wire.topic_id(name)
        self.epoch = 0

        def is_assigned():
            _, self.epoch, has_partitions = wire.share_heartbeat(name, member, self.epoch, [name])
            return has_partitions

        until(is_assigned, 60, "the member has a partition")

    def fetch(self, *batches, **limits):
        return self.wire.share_fetch(*self.ids, next(self.epochs), self.topic, batches, **limits)

    def take(self, count):
        return until(lambda: self.fetch(records_max=count, wait_ms=500)[2], 60, "records come")

    def acknowledge(self, *batches, is_renew=False):
        return self.wire.share_acknowledge(*self.ids, next(self.epochs), self.topic, batches, is_renew)


def acknowledgements(broker, wire, name):
    member = Member(wire, name)
    equal(member.take(3), [(0, 2, 1)], "acquired records")
    with ShareWire(broker.host_port) as second:
        other = Member(second, name, "other")
        equal(other.take(1), [(3, 3, 1)], "the other member's records")
        wanted = {
            "another member's record": ([(3, 3, [ACCEPT])], 121),
            "own and foreign records": ([(0, 3, [ACCEPT])], 121),
            "an offset beyond the end": ([(9, 9, [ACCEPT])], 121),
            "every offset": ([(0, LAST_OFFSET, [ACCEPT])], 121),
            "descending batches": ([(2, 2, [ACCEPT]), (0, 0, [ACCEPT])], 42),
            "a reversed range": ([(2, 1, [ACCEPT])], 42),
            "a negative offset": ([(-5, 0, [ACCEPT])], 42),
            "no type": ([(0, 0, [])], 42),
            "too few types": ([(0, 2, [ACCEPT, ACCEPT])], 42),
            "an unknown type": ([(0, 0, [9])], 42),
            "a renewal without its flag": ([(0, 0, [RENEW])], 42),
        }
        seen = {what: member.acknowledge(*batches) for what, (batches, _) in wanted.items()}
        # Apache Kafka answers 42 for offsets that no member has ever acquired.
        allowed = {(what, code) for what, (_, code) in wanted.items()} | {("an offset beyond the end", 42), ("every offset", 42)}
        equal(set(seen.items()) - allowed, set(), "wrong codes")
        equal(member.acknowledge((0, 2, [ACCEPT, RELEASE, ACCEPT])), 0, "the acknowledgement after all refusals")
        equal(member.acknowledge((2, 2, [ACCEPT])), 121, "a repeated acknowledgement")
        equal(other.take(9), [(1, 1, 2)], "the released record")


def sessions(_, wire, name):
    member = Member(wire, name)
    ids, topic = member.ids, member.topic
    seen = {
        "a fetch without a session": wire.share_fetch(*ids, 5, topic),
        "an acknowledgement without a session": wire.share_acknowledge(*ids, 1, topic, []),
        "closing no session": wire.share_acknowledge(*ids, -1, topic, []),
        "opening with an acknowledgement": wire.share_acknowledge(*ids, 0, topic, []),
        "opening with batches": wire.share_fetch(*ids, 0, topic, [(0, 0, [ACCEPT])]),
        "no group": wire.share_fetch(None, "member", 0, topic),
        "no member": wire.share_fetch(name, None, 0, topic),
        "a long member id": wire.share_fetch(name, "m" * 37, 0, topic),
        "a renewal that wants records": wire.share_fetch(*ids, 0, topic, is_renew=True),
    }
    equal(list(seen.values()), [122, 122, 122, 123, 42, 42, 42, 42, 42], f"the codes of {list(seen)}")
    equal(member.take(9), [(0, 3, 1)], "acquired records")
    equal([wire.share_fetch(*ids, epoch, topic) for epoch in (999, -2)], [123, 123], "wrong epochs")
    equal(wire.share_acknowledge(*ids, -1, topic, [(0, 3, [ACCEPT])]), 0, "the last acknowledgement")
    until(lambda: [lag for _, lag in wire.share_offsets(name)] == [0], 30, "the lag is 0")
    # Apache Kafka fails the whole request with UNKNOWN_SERVER_ERROR.
    unknown = wire.share_fetch(*ids, 0, bytes(range(16)))
    expect(unknown in [(100, 0, []), -1], f"an unknown topic id gets {unknown}")


def heartbeats(_, wire, name):
    member = Member(wire, name)
    equal(wire.commit(name + ".classic", {(name, 0): 1}), {(name, 0): 0}, "a classic group's commit")
    seen = {
        "an empty group id": wire.share_heartbeat("", "m", 0, [name]),
        "an empty member id": wire.share_heartbeat(name, "", 0, [name]),
        "an empty rack": wire.share_heartbeat(name, "m", 0, [name], rack=""),
        "no subscription": wire.share_heartbeat(name, "m", 0, []),
        "the epoch -2": wire.share_heartbeat(name, "member", -2),
        "an unknown member": wire.share_heartbeat(name, "m", 1),
        "an unknown member that leaves": wire.share_heartbeat(name, "m", -1),
        "a future epoch": wire.share_heartbeat(name, "member", member.epoch + 99),
        "an unknown group": wire.share_heartbeat(name + ".other", "m", 1),
        "a classic group": wire.share_heartbeat(name + ".classic", "m", 0, [name]),
    }
    equal([told[0] for told in seen.values()], [42, 42, 42, 42, 42, 25, 25, 110, 69, 69], f"the codes of {list(seen)}")
    equal(wire.join(name).error, 23, "JoinGroup")
    equal(wire.commit(name, {(name, 0): 1}), {(name, 0): 69}, "OffsetCommit")
    equal(wire.share_heartbeat(name, "member", member.epoch)[0], 0, "the member's next heartbeat")


def cases(shared):
    """The cases, for run.py."""
    for run in (acknowledgements, sessions, heartbeats):

        def one(run=run):
            broker, name = shared.broker(), f"share.input.{run.__name__}"
            with ShareWire(broker.host_port) as wire:
                wire.made(name)
                wire.configure(name, share_auto_offset_reset="earliest")
                wire.produce(name, batch([Record(None, b"v")] * 3))
                wire.produce(name, batch([Record(None, b"v")]))
                run(broker, wire, name)

        yield Case(f"kafka/bad input of share groups/{run.__name__}", "", "", "", one, lane="share input")
