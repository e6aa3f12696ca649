# SPDX-License-Identifier: Apache-2.0
"""Renders docs/compat/kafka.md from a results file: a row per feature, a column per client, and Kafka's outcomes."""

import json
import os
import sys
import textwrap

from changed_settings import CHANGED
from settings_table import print_changed

HEAD = """\
# Kafka clients

`cargo xtask conformance kafka --write-page` generates this page. It runs unmodified client libraries against the real
broker, with default storage and durability. `yes` means passed, `no` failed, and `–` that the client lacks the feature.
The login cases run with five of the clients.

The value after the slash is the result against Apache Kafka 4.4.0, or `?` if the case did not run there.
Some of those results come from an earlier release of the client.
`cargo xtask conformance kafka --peer` records those results in `apache-kafka.jsonl`.

`conformance/kafka/features/` defines each row. Most raw-wire cases of transactions run on one shard and on four.

Polylog lacks Kerberos, streams groups (KIP-1071; Kafka Streams defaults to classic groups), delegation tokens, client
telemetry, two-phase commit (KIP-939), and the internal requests that change raft voters, unregister brokers or store
share groups. Polylog does not announce those features.

Transactions differ from Apache Kafka in three ways:

- A delayed EndTxn of the old protocol gets CONCURRENT_TRANSACTIONS, and never ends the next transaction (KAFKA-17754).
- `kafka-transactions abort` ends the whole transaction instead of one partition's part.
- A batch with a wrong producer id or epoch may get the error 45 or 48 instead of 47 or 49.
"""
# Programs with their own cases instead of the shared features.
PROGRAMS = {
    "java-api": "The Java client's consumer in groups, and its Admin",
    "kafka-tools": "Apache Kafka's own command-line tools, unmodified",
    "polylog": "Polylog's own command line",
    "connect": "Kafka Connect and MirrorMaker, unmodified",
    "compacted": "Compacted topics",
    "kip-848": "Consumer groups of KIP-848",
    "loops": "Transactions as the other protocols see them, and consume-transform-produce loops",
    "exactly-once": "Unmodified programs with transactions. Each writing program is killed in a transaction, and so is Polylog",
}
COLUMNS_MAX = 120
OUTCOMES = {"passed": "yes", "failed": "no", "skipped": "not run"}


def titles():
    """Names and titles of the features, without their clients being installed."""
    sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
    import features
    import logins
    import share_groups

    return [(each.name, each.title) for each in features.ALL] + [(name, title) for name, title, _ in logins.FEATURES] + share_groups.titles()


def read(path):
    with open(path, encoding="utf-8") as file:
        return [json.loads(line) for line in file]


class Page:
    def __init__(self, results, peer):
        self.results = results
        self.ours = {(result["client"], result["feature"]): OUTCOMES[result["outcome"]] for result in results if result["client"]}
        self.theirs = {(result["client"], result["feature"]): OUTCOMES[result["outcome"]] for result in peer if result["client"]}
        # Programs with their own cases instead of the shared features.
        shared = {feature for feature, _ in titles()}
        self.programs = {result["client"]: result["version"] for result in results if result["client"]}
        for result in results:
            if result["feature"] in shared:
                self.programs.pop(result["client"], None)
        self.peer = {result["case"]: result for result in peer}
        # kcat comes from the system; the other versions are pinned.
        self.versions = {}
        for result in results:
            if result["client"] and result["client"] not in self.programs:
                self.versions.setdefault(result["client"], "" if result["client"] == "kcat" else result["version"])

    def cell(self, client, feature):
        if (client, feature) not in self.ours:
            return "–"
        return f"{self.ours[client, feature]} / {self.theirs.get((client, feature), '?')}"

    def table(self, heads, rows):
        names = list(self.versions)
        print("| | " + " | ".join(heads) + " |")
        print("|---|" + "---|" * len(names))
        for feature, title in rows:
            print(f"| {title} | " + " | ".join(self.cell(name, feature) for name in names) + " |")
        print()

    def print(self):
        names = list(self.versions)
        print(HEAD)
        self.table([f"{name} {self.versions[name]}".strip() for name in names], titles())
        print("Every compression, headers and nulls, written by the row's client and read by the column's client:")
        print()
        self.table(names, [(f"cross_read {name}", name) for name in names])
        for program, version in self.programs.items():
            print(textwrap.fill(f"{PROGRAMS.get(program, program)} ({version}):", COLUMNS_MAX))
            print()
            print("| | Polylog / Apache Kafka |")
            print("|---|---|")
            for result in self.results:
                if result["client"] == program:
                    print(f"| {result['feature']} | {self.cell(program, result['feature'])} |")
            print()
        self.print_own_tests()
        print("Raw-wire cases and other programs:")
        print()
        for result in self.results:
            if not result["client"]:
                words = result["case"].removeprefix("kafka/").replace("_", " ")
                beside = self.peer.get(result["case"])
                told = f"; Apache Kafka: {beside['outcome']}" if beside else ""
                print(textwrap.fill(f"- {words}: {result['outcome']}{told}", COLUMNS_MAX, subsequent_indent="  "))
        print()
        print_changed(CHANGED)

    def print_own_tests(self):
        """Prints the pass counts of kafka-python's suite on both brokers, and every failure with its reason."""
        from kafka_python_tests import NAME

        ours = next((result["note"] for result in self.results if result["case"] == NAME), None)
        theirs = self.peer.get(NAME, {}).get("note")
        if ours is None:
            return
        print("kafka-python's own integration tests, except `test_ssl_integration.py`, which launches its own TLS broker:")
        print(f"Polylog: {counted(ours)}. Apache Kafka: {counted(theirs or {})}.")
        print()
        print("| not passed | Polylog / Apache Kafka | because |")
        print("|---|---|---|")
        for test, (outcome, why) in ours.items():
            if outcome != "passed":
                beside = (theirs or {}).get(test, ["?"])[0]
                print(f"| `{test}` | {outcome} / {beside} | {why} |")
        print()


def counted(note):
    outcomes = [outcome for outcome, _ in note.values()]
    return f"{outcomes.count('passed')} passed, {outcomes.count('failed')} failed, {outcomes.count('skipped')} skipped"


if __name__ == "__main__":
    Page(read(sys.argv[1]), read(sys.argv[2]) if os.path.exists(sys.argv[2]) else []).print()
