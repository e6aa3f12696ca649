# SPDX-License-Identifier: Apache-2.0
"""The consumer groups of KIP-848, with the three clients that speak the protocol, and with Apache Kafka's tools.

Owns: the cases. Must not know: which broker is under test.

A quick run keeps one client and the cases without a broker of their own.
"""

import itertools

import clients
import tools
from case import Case, Skip, equal, expect, until
from features import Fixture
from features.groups import SETTLED_S_MAX, Group, collected, every, written
from group_wire import GroupWire

NAME = "kip-848"
CLIENTS = ("confluent-kafka", "java", "franz-go")
UNIFORM, RANGE = "broker:uniform", "broker:range"


def shares(place):
    """three members share two topics; one leaves, and the others keep their partitions"""
    topics = [f"{place.topic}.a", f"{place.topic}.b"]
    for topic in topics:
        place.wire.made(topic, 3)
    places = every(topics[0], 3) | every(topics[1], 3)
    with Group(place, *topics) as group:
        for _ in range(3):
            group.join(assignor=UNIFORM)
        before = group.shared_out(places, each=2)
        # A client that had fallen back to the classic protocol would show one of its own assignors.
        expect(place.wire.describe_group(group.name).protocol in ("", "uniform"), "the group is classic")
        for topic in topics:
            collected(group.members, written(place, topic, 3, 2))
        group.leave(group.members[0])
        for had, has in zip(before[1:], group.shared_out(places, each=3)):
            expect(had <= has, f"a member that stayed had {had} and now has {has}")


def resumes(place):
    """a new member resumes from the committed offsets"""
    place.wire.made(place.topic, 2)
    wanted = written(place, place.topic, 2, 10)
    with Group(place) as group:
        one = group.join(assignor=UNIFORM)
        collected([one], wanted)
        one.commit({each: 6 for each in every(place.topic, 2)})
        equal(group.committed(place.topic, 2), {0: 6, 1: 6}, "the commits")
        group.leave(one)
        came = collected([group.join(assignor=UNIFORM)], {each for each in wanted if each[2] >= 6})
        expect(all(record.offset >= 6 for record in came), "a record before the committed offset came again")


def ranges(place):
    """the assignor `range` keeps equal partition numbers together"""
    topics = [f"{place.topic}.a", f"{place.topic}.b"]
    for topic in topics:
        place.wire.made(topic, 4)
    with Group(place, *topics) as group:
        group.join(assignor=RANGE)
        group.join(assignor=RANGE)
        for has in group.shared_out(every(topics[0], 4) | every(topics[1], 4), each=4):
            equal(len({partition for _, partition in has}), 2, f"the partition numbers in {has}")


def pattern(place):
    """a pattern takes in a new topic and a new partition"""
    first, second = f"{place.topic}.in.1", f"{place.topic}.in.2"
    place.wire.made(first, 1)
    place.wire.made(f"{place.topic}.out", 1)
    with Group(place, f"^{place.topic}.in.[0-9]+") as group:
        one = group.join(assignor=UNIFORM)
        group.shared_out(every(first, 1))
        place.wire.made(second, 1)
        place.wire.create_partitions(first, 2)
        group.shared_out(every(first, 2) | every(second, 1))
        collected([one], written(place, first, 2, 2) | written(place, second, 1, 2))


def static(place):
    """a static member returns to its partitions, and the other member notices nothing"""
    place.wire.made(place.topic, 4)
    with Group(place) as group:
        one, two = group.join(assignor=UNIFORM, instance="one"), group.join(assignor=UNIFORM, instance="two")
        kept, had = group.shared_out(every(place.topic, 4), each=2)
        changes = one.changes()
        group.leave(two)
        two = group.join(assignor=UNIFORM, instance="two")
        until(lambda: two.assigned() == had, SETTLED_S_MAX, "it has what it had")
        collected([one, two], written(place, place.topic, 4, 5))
        equal((one.assigned(), one.changes()), (kept, changes), "the other member's partitions and assignments")


def rolling(assignor):
    def run(place):
        place.wire.made(place.topic, 4)
        starts = itertools.count(0, 2)
        with Group(place) as group:

            def works():
                group.shared_out(every(place.topic, 4), each=4 // len(group.members))
                collected(group.members, written(place, place.topic, 4, 2, next(starts)))

            old = group.join(assignor=assignor)
            works()
            new = group.join(assignor=UNIFORM)
            works()
            old.commit({each: 1 for each in old.assigned()})
            group.leave(old)
            group.join(assignor=assignor)
            works()
            group.leave(new)
            works()
            until(lambda: place.wire.describe_group(group.name).protocol == assignor, SETTLED_S_MAX, "the group is classic")

    run.__name__ = f"rolling_{assignor.replace('-', '_')}"
    run.__doc__ = f"a group with the classic assignor `{assignor}` converts and converts back while its members read"
    return run


def killed(place):
    """the members keep their partitions through `kill -9` of the broker"""
    place.wire.made(place.topic, 4)
    with Group(place) as group:
        one, two = group.join(assignor=UNIFORM), group.join(assignor=UNIFORM)
        before = group.shared_out(every(place.topic, 4), each=2)
        place.broker.kill()
        place.broker.start()
        with GroupWire(place.broker.host_port) as place.wire:
            until(lambda: place.wire.committed(group.name, place.topic, [0]), SETTLED_S_MAX, "the coordinator is back")
            collected([one, two], written(place, place.topic, 4, 5))
            one.commit({each: 5 for each in before[0]})
            equal([one.assigned(), two.assigned()], before, "the assignments")


ALL = [shares, resumes, ranges, pattern, static, rolling("range"), rolling("cooperative-sticky"), killed]
QUICK = [shares, resumes]
# franz-go suspends a static member without naming its instance id, which both brokers refuse.
CANNOT = {("franz-go", static)}


def cases(shared):
    """The cases, for run.py."""
    for kind in [kind for kind in clients.ALL if kind.name in CLIENTS]:
        for run in ALL:
            if (kind.name, run) in CANNOT or (shared.quick and (kind.name != CLIENTS[0] or run not in QUICK)):
                continue
            tries = itertools.count(1)

            def one(kind=kind, run=run, tries=tries):
                if kind.name in shared.absent:
                    raise Skip(shared.absent[kind.name])
                topic = f"{NAME}.{kind.name}.{run.__name__}.{next(tries)}"
                broker = shared.fresh() if run is killed else shared.broker()
                client = kind(broker.address)
                try:
                    with GroupWire(broker.host_port) as wire:
                        run(Fixture(broker, client, topic, wire))
                finally:
                    client.close()
                    if run is killed:
                        broker.stop()

            title = f"{kind.name}: {run.__doc__}"
            yield Case(f"kafka/{NAME}/{kind.name}/{run.__name__}", NAME, "the clients' versions above", title, one, lane=kind.name)


@tools.tool("kafka-consumer-groups and kafka-groups with a group of KIP-848: list, describe, reset, delete")
def groups_of_kip_848(place):
    tools.stand(place, partitions=1)
    run = place.tools.start(
        tools.CONSOLE_CONSUMER, "--topic", place.name, "--group", place.name, "--from-beginning", "--command-property",
        "group.protocol=consumer", "--command-property", "auto.commit.interval.ms=100",
    )
    place.tools.until_said(run, "value-9\n")
    until(lambda: tools.standing(place) == {0: ("10", "10", "0")}, tools.RUN_S_MAX, "the offsets are committed")
    group = ("--group", place.name)
    (row,) = [row for row in place.tools.well(tools.GROUPS, "--describe", *group, "--state").rows() if row[0] == place.name]
    equal(row[-3:], ["uniform", "Stable", "1"], "the state's row")
    members = place.tools.well(tools.GROUPS, "--describe", *group, "--members", "--verbose")
    (row,) = [row for row in members.rows() if row[0] == place.name]
    equal((row[-4], row[-3], row[-1]), (row[-2], f"{place.name}:0", f"{place.name}:0"), "the epochs and the assignments")
    expect(place.name in place.tools.well(tools.GROUPS, "--list", "--type", "consumer").out, "it is not among the new groups")
    expect(place.name not in place.tools.well(tools.GROUPS, "--list", "--type", "classic").out, "it is among the classic groups")
    expect([place.name, "Consumer", "consumer"] in place.tools.well(tools.ALL_GROUPS, "--list").rows(), "kafka-groups lacks it")
    tools.says(place.tools.run(tools.GROUPS, "--delete", *group), "GroupNotEmptyException")
    tools.leave(place, run)
    place.tools.well(tools.GROUPS, "--reset-offsets", *group, "--all-topics", "--to-offset", 4, "--execute")
    equal(tools.standing(place), {0: ("4", "10", "6")}, "the group after the reset")
    tools.says(place.tools.well(tools.GROUPS, "--delete", *group), "was successful")
