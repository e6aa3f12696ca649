# SPDX-License-Identifier: Apache-2.0
"""Apache Kafka's unmodified tools for share groups. The cases join the table of tools.py."""

from case import equal, until
from records import Record
from share_wire import ShareWire
from tools import ALL_GROUPS, CONFIGS, PACKAGE, RUN_S_MAX, made, says, tool
from wire import batch

SHARE_GROUPS = PACKAGE + "consumer.group.ShareGroupCommand"
CONSOLE = PACKAGE + "consumer.ConsoleShareConsumer"
PERFORMANCE = PACKAGE + "ShareConsumerPerformance"


def prepare(place, count):
    made(place)
    place.wire.produce(place.name, batch([Record(None, b"value %d" % number) for number in range(count)]))
    settings = ("--alter", "--entity-type", "groups", "--entity-name", place.name)
    place.tools.well(CONFIGS, *settings, "--add-config", "share.auto.offset.reset=earliest")
    with ShareWire(place.broker.host_port) as wire:
        wire.configure(place.name, share_auto_offset_reset="earliest")


def row(place, *arguments):
    """{column: value} of the only row that `kafka-share-groups --describe` prints."""
    lines = place.tools.well(SHARE_GROUPS, "--describe", "--group", place.name, *arguments).lines()
    return dict(zip(lines[0].split(), lines[-1].split())) if len(lines) == 2 else {}


def await_lag(place, lag):
    """Apache Kafka's START-OFFSET stays behind until the partition's next write of state."""
    until(lambda: row(place).get("LAG") == str(lag), RUN_S_MAX, lambda: f"the lag is {lag}: {row(place)}")


@tool("kafka-console-share-consumer; kafka-share-groups --list, --describe, --reset-offsets, --delete-offsets, --delete")
def share_groups(place):
    prepare(place, 3)
    group, topic = ("--group", place.name), ("--topic", place.name)
    running = place.tools.start(CONSOLE, *group, *topic, "--formatter-property", "print.delivery=true")
    says(place.tools.until_said(running, "value 2"), "Delivery:1\tvalue 0")
    await_lag(place, 0)
    equal(row(place, "--members")["ASSIGNMENT"], f"{place.name}:0", "the member's assignment")
    says(place.tools.well(SHARE_GROUPS, "--describe", *group, "--state"), "Stable")
    says(place.tools.well(SHARE_GROUPS, "--list", "--state"), place.name)
    listed = place.tools.well(ALL_GROUPS, "--list", "--share").rows()
    equal([words for words in listed if words[0] == place.name], [[place.name, "Share", "share"]], "kafka-groups")
    reset = (SHARE_GROUPS, "--reset-offsets", *group, *topic, "--to-earliest", "--execute")
    says(place.tools.run(*reset), "not empty")
    place.tools.interrupt(running)
    place.tools.end(running)
    until(lambda: "Empty" in place.tools.well(SHARE_GROUPS, "--describe", *group, "--state").out, RUN_S_MAX, "the group is empty")
    place.tools.well(*reset)
    await_lag(place, 3)
    rejected = place.tools.well(CONSOLE, *group, *topic, "--reject", "--max-messages", 3)
    equal(rejected.lines(), ["value 0", "value 1", "value 2"], "records after the reset")
    await_lag(place, 0)
    says(place.tools.well(SHARE_GROUPS, "--delete-offsets", *group, *topic), "Successful")
    says(place.tools.well(SHARE_GROUPS, "--describe", *group), "has no offset information")
    says(place.tools.well(SHARE_GROUPS, "--delete", *group), "was successful")
    equal(place.name in place.tools.well(SHARE_GROUPS, "--list").lines(), False, "the deleted group is listed")


@tool("kafka-share-consumer-perf-test")
def share_performance(place):
    prepare(place, 1000)
    told = place.tools.well(PERFORMANCE, "--group", place.name, "--topic", place.name, "--num-records", 1000, "--timeout", 30_000)
    says(told, ", 1000, ")
    await_lag(place, 0)
