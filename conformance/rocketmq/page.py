# SPDX-License-Identifier: Apache-2.0
"""Renders docs/compat/rocketmq.md from a results file. A case's `feature` is the title of its row."""

import json
import sys

HEAD = """\
# RocketMQ clients

`cargo xtask conformance rocketmq --write-page` generates this page. It runs unmodified clients against the real broker,
with default storage and durability. `yes` means passed, `no` failed, and `–` that the client has no such case.

The value after the slash is the result against Apache RocketMQ 5.5.0, or `?` if the case did not run there.
Some of those results come from an earlier release of the client.
`cargo xtask conformance rocketmq --peer --write-page` records those results in `apache-rocketmq.jsonl`.
[The head's page](../internals/rocketmq-head.md#differences-from-apache-rocketmq) lists the known differences.

Every client gets a list of two addresses. A client that can sign runs each case as a user of its own. That user's ACL
denies everything, and then allows `Pub` and `Sub` on the case's topics and `Sub` on its groups. As on Apache, reading
dead letters also needs `Sub` on `%DLQ%GROUP`, and the trace needs both rights on `RMQ_SYS_TRACE_TOPIC`. The Java
clients before 4.4 cannot sign."""
CHANGED = [
    ("all clients", "timeouts of requests: 30 to 120 s", "the cases run side by side on a busy machine"),
    ("Java, Go (Remoting)", "an instance name for each client", "one process stands for many applications"),
    ("Java, Spring, C++", "one consuming thread; in Go, an orderly consumer", "the cases compare the order of arrival"),
    ("Java", "`--add-opens` for `java.nio` and `sun.nio.ch`", "4.2 and 4.5 need this to start on Java 17"),
    ("Java 3.6.2", "a consume hook that does nothing", "without a hook, the client throws before it commits or retries"),
    ("Go (Remoting)", "the hash selector", "the cases compare the order of arrival"),
    ("broadcasts", "start at the first offset", "a new member would miss a message that races its start, as on Apache"),
    ("large bodies in Java", "`maxMessageSize`, `compressMsgBodyOverHowmuch`", "the client would refuse or shrink the body"),
    ("retries", "a low maximum, and delay level 1", "the default takes almost five hours"),
    ("gRPC consumers", "polls of 5 or 10 s", "Java's client has no default, and the others would end their cases later"),
    ("Node (gRPC)", "an exponential retry policy for the group", "the client understands no other policy, as on Apache"),
    ("Node (gRPC)", "one address", "the client looks a whole list up as one host name, and reaches no broker"),
    ("Go (gRPC)", "`rocketmq.client.enableSsl=false`", "with a list of IP addresses, the client's TLS server name is invalid"),
    ("Java 5 in `cargo xtask test`", "heartbeats and routes every 2 s; no key", "saves minutes; this page uses neither"),
    ("the broker", "transaction checks after 1 s", "saves minutes"),
    ("the broker", "`rocketmq.vip_bind` two ports below `rocketmq.bind`", "stands for the default ports 9874 and 9876"),
]
NOT_RUN = {
    "Request and reply in Spring": "the starter's client reports a timeout at once, against both brokers.",
    "C# (`RocketMQ.Client`)": "only NuGet has the client, and the recorded run had no access to NuGet.",
    "RocketMQ Dashboard": "the suite cannot install the program. The case `dashboard` makes its admin calls instead.",
}
COMMANDS_NOT_RUN = {
    "`clusterRT`, `startMonitoring`": "these commands never end. They make the requests of other cases.",
    "`copyUser`, `copyAcl`": "these need two brokers. No request shows a password, so users cannot be copied away.",
    "`remappingStaticTopic`": "no static topic can exist.",
    "`dumpCompactionLog`, `exportMetadataInRocksDB`": "these read Apache's files. See `polylog inspect`.",
}
OUTCOMES = {"passed": "yes", "failed": "no", "skipped": "not run"}


def read(path):
    with open(path, encoding="utf-8") as file:
        return [json.loads(line) for line in file]


def section_of(result):
    client = result["case"].split("/")[1]
    return {"mqadmin": "Administration", "import": "Import"}.get(client, "gRPC" if "grpc" in client else "Remoting")


def print_table(results, peer):
    clients = {result["client"]: result["version"] for result in results}
    rows = {}
    for result in results:
        theirs = OUTCOMES.get(peer.get(result["case"]), "?")
        rows.setdefault(result["feature"], {})[result["client"]] = f"{OUTCOMES[result['outcome']]} / {theirs}"
    print("| | " + " | ".join(f"{client} {version}" for client, version in clients.items()) + " |")
    print("|---|" + "---|" * len(clients))
    for title, cells in rows.items():
        print(f"| {title} | " + " | ".join(cells.get(client, "–") for client in clients) + " |")


def main(results, peer):
    print(HEAD)
    for section in dict.fromkeys(map(section_of, results)):
        print(f"\n## {section}\n")
        print_table([one for one in results if section_of(one) == section], {one["case"]: one["outcome"] for one in peer})
    print("\n## Changed settings\n\nThe cases keep every default, except for a case's own subject and for these settings.\n")
    print("| who | setting | reason |\n|---|---|---|")
    for row in CHANGED:
        print(f"| {' | '.join(row)} |")
    print("\n## Not run\n")
    for client, reason in (NOT_RUN | COMMANDS_NOT_RUN).items():
        print(f"- {client}: {reason}")


if __name__ == "__main__":
    main(read(sys.argv[1]), read(sys.argv[2]))
