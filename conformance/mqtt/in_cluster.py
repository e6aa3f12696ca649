# SPDX-License-Identifier: Apache-2.0
"""The cases that need three nodes. Each case gets a cluster of its own."""

import types

import cluster
from case import equal, until
from client import Client
from paho_client import Paho

SERVER_SHUTTING_DOWN, SESSION_TAKEN_OVER = 0x8B, 0x8E


def connected(node, client_id, **options):
    port = int(node.served_at("mqtt").rsplit(":", 1)[1])
    client = Client(Paho(), 5, types.SimpleNamespace(port=lambda _transport: port), client_id)
    client.connect(stays_away=True, **options)
    return client


def by_role(broker):
    """The nodes, with the owner of the default vhost first."""
    first = cluster.owners(broker.nodes[0])[0]
    return broker.nodes[first:] + broker.nodes[:first]


def rolling_restart(broker):
    """A restart closes only its own node's connections, with its code, and a session goes on at another node."""
    connected(broker.nodes[0], "reader", durable=True).subscribe("t")
    for number, node in enumerate(broker.nodes):
        writer = connected(node, "writer")
        # The vhost's owner restarts in one of the rounds, and a planned move keeps the other nodes' connections.
        bystander = connected(broker.nodes[number - 1], f"bystander-{number}")
        bystander.subscribe("t")
        cluster.restart(broker, node)
        equal(writer.driver.ask("ending"), SERVER_SHUTTING_DOWN, "the reason of the close")
        connected(node, "writer").publish("t", str(number))
        bystander.expect("t", str(number))
        bystander.disconnect()
    reader = connected(broker.nodes[1], "reader", durable=True)
    for number in range(len(broker.nodes)):
        reader.expect("t", str(number))


def wills(broker):
    """A will follows a take-over from another node, and the death of the owner."""
    owner, one, other = by_role(broker)
    reader = connected(one, "reader", durable=True)
    reader.subscribe("will/#")
    first = connected(one, "device", will="will/first")
    second = connected(other, "device", will="will/second")
    equal(first.driver.ask("ending"), SESSION_TAKEN_OVER, "the reason of the first close")
    reader.expect("will/first", "gone")
    owner.process.kill()
    equal(second.driver.ask("ending"), SERVER_SHUTTING_DOWN, "the reason of the second close")
    survivors = [broker.nodes.index(node) for node in (one, other)]
    until(lambda: cluster.owners(other)[0] in survivors, 120, "a survivor serves the vhost")
    reader = connected(other, "reader", durable=True)
    # The acknowledgement of the first will may have died with the owner.
    while reader.receive()["topic"] != "will/second":
        pass


def recordings(broker):
    """A recording and a topic of commands pass each message once and in order, while the nodes restart in turn."""
    first, sites = broker.nodes[0], "abcdef"
    first.operate("POST", "mqtt/recordings", {"filter": "site/+/temp", "topic": "temps", "key": "2", "partition_count": 3})
    first.operate("PUT", "mqtt/command-topics/commands", {"partition_count": 3})
    reader = connected(first, "reader", durable=True)
    reader.subscribe("site/+/cmd")
    reader.disconnect()
    for number, node in enumerate(broker.nodes):
        writer = connected(node, "writer")
        for site in sites:
            writer.publish(f"site/{site}/temp", str(number))
        node.operate("POST", "messages", {"exchange": "commands", "key": f"site/{number}/cmd", "payload": "go"})
        cluster.restart(broker, node)

    def stored():
        readings = []
        for index in range(3):
            offset = 0
            # A page ends where a segment ends.
            while page := first.operate("GET", f"topics/temps/records?partition={index}&offset={offset}")["records"]:
                readings += [(record["key"]["data"], record["value"]["data"]) for record in page]
                offset = page[-1]["offset"] + 1
        return readings

    until(lambda: len(stored()) >= 3 * len(sites), 60, "the topic has every reading")
    expected = [(site, str(number)) for site in sites for number in range(3)]
    equal(sorted(stored(), key=lambda record: record[0]), expected, "the readings of each site")
    reader = connected(broker.nodes[1], "reader", durable=True)
    for number in range(3):
        reader.expect(f"site/{number}/cmd", "go")


ALL = [rolling_restart, wills, recordings] if cluster.IS_ON else []
