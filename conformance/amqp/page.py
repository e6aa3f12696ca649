# SPDX-License-Identifier: Apache-2.0
"""Renders docs/compat/amqp.md from a results file: a row per feature, a column per client, and RabbitMQ's outcomes."""

import json
import os
import sys

from changed_settings import CHANGED
from settings_table import print_changed

HEAD = """\
# AMQP 0-9-1 clients

`cargo xtask conformance amqp --write-page` generates this page. It runs unmodified client libraries against the real
broker, with default storage and durability. `yes` means passed, `no` failed, and `–` that the client lacks the feature.

The value after the slash is the result against RabbitMQ 4.0.5, or `?` if the case did not run there.
Some of those results come from an earlier release of the client.
`cargo xtask conformance amqp --peer` records those results in `rabbitmq.jsonl`.

`conformance/amqp/features/` defines each row.
"""
OUTCOMES = {"passed": "yes", "failed": "no", "skipped": "not run"}


def titles():
    """Names and titles of the features, without their clients being installed."""
    sys.path.insert(0, os.path.dirname(os.path.abspath(__file__)))
    import features

    return [(each.name, each.title) for each in features.ALL]


def read(path):
    if not os.path.exists(path):
        return []
    with open(path, encoding="utf-8") as file:
        return [json.loads(line) for line in file]


def counted(note):
    outcomes = [outcome for outcome, _ in note.values()]
    return f"{outcomes.count('passed')} passed, {outcomes.count('failed')} failed, {outcomes.count('skipped')} skipped"


def print_differences():
    from management import differences

    print("These fields differ. *varies* means an equal type, and *added* a field that only Polylog has.")
    print()
    print("| Requests | Fields | In Polylog | Reason |")
    print("|---|---|---|---|")
    for each in differences():
        requests, fields = (", ".join(f"`{name}`" for name in names) for names in (each.requests, each.fields))
        kind = each.kind.replace("is ", "`", 1) + "`" if each.kind.startswith("is ") else each.kind
        print(f"| {requests} | {fields} | {kind} | {each.reason} |")
    print()


class Page:
    def __init__(self, results, peer):
        self.results = results
        self.peer = {result["case"]: result for result in peer}
        self.rows = titles()
        shared = {name for name, _ in self.rows}
        self.clients = {}
        for result in results:
            if result["client"] and result["feature"] in shared:
                self.clients.setdefault(result["client"], result["version"])
        self.cells = {(result["client"], result["feature"]): result for result in results}

    def outcomes(self, result):
        beside = self.peer.get(result["case"])
        ours = "not yet" if "missing" in (result["note"] or {}) else OUTCOMES[result["outcome"]]
        return f"{ours} / {OUTCOMES[beside['outcome']] if beside else '?'}"

    def print(self):
        print(HEAD)
        print("| | " + " | ".join(f"{name} {version}" for name, version in self.clients.items()) + " |")
        print("|---|" + "---|" * len(self.clients))
        for feature, title in self.rows:
            cells = [self.cells.get((name, feature)) for name in self.clients]
            print(f"| {title} | " + " | ".join(self.outcomes(cell) if cell else "–" for cell in cells) + " |")
        print()
        self.print_across()
        self.print_applications()
        self.print_own_tests()
        print()
        self.print_cases("## Every method", "amqp/methods/")
        self.print_cases("## The management API", "amqp/management/")
        print_differences()
        print_changed(CHANGED)

    def print_cases(self, heading, prefix):
        print(f"{heading}\n\n| | Polylog / RabbitMQ |\n|---|---|")
        for result in self.results:
            if result["case"].startswith(prefix):
                print(f"| {result['feature']} | {self.outcomes(result)} |")
        print()

    def print_across(self):
        across = [result for result in self.results if result["case"].startswith("amqp/across/")]
        if across:
            print("Across protocols, with pika and librdkafka:")
            print()
            print("| | |")
            print("|---|---|")
            print("".join(f"| {result['feature']} | {OUTCOMES[result['outcome']]} |\n" for result in across))

    def print_applications(self):
        applications = [result for result in self.results if result["client"] and result["client"] not in self.clients]
        if not applications:
            return
        print("Applications and frameworks, unmodified:")
        print()
        print("| | | Polylog / RabbitMQ |")
        print("|---|---|---|")
        for result in applications:
            print(f"| {result['client']} {result['version']} | {result['feature']} | {self.outcomes(result)} |")
        print()

    def print_own_tests(self):
        """Prints each client suite's pass counts on both brokers, and every failure with its reason."""
        suites = [result for result in self.results if result["note"] and result["case"].endswith("own tests")]
        if not suites:
            return
        print("The clients' own test suites follow. pika does not package its acceptance tests, so they ran manually from its")
        print("repository (2126d43, 2026-12-23, `python -m pytest tests/acceptance`): 561 pass and 40 skip on both brokers.")
        print()
        print("| | Polylog | RabbitMQ |")
        print("|---|---|---|")
        for result in suites:
            theirs = self.peer.get(result["case"], {}).get("note")
            print(f"| {result['case'].removeprefix('amqp/')} | {counted(result['note'])} | {counted(theirs) if theirs else '?'} |")
        print()
        self.print_missing(suites)

    def print_missing(self, suites):
        """Prints the entries of `missing.py` with RabbitMQ's outcomes."""
        from missing import FEATURES

        print("## Not yet")
        print()
        lines = [f"- {title}: {FEATURES[feature]}" for feature, title in self.rows if feature in FEATURES]
        for result in suites:
            theirs = self.peer.get(result["case"], {}).get("note") or {}
            for test, (outcome, why) in result["note"].items():
                if outcome == "failed":
                    lines.append(f"- `{test}`: {why}; RabbitMQ: {theirs.get(test, ['?'])[0]}")
        print("\n".join(lines) or "Every case passes. The deliberate differences are listed on")
        if not lines:
            print("[the head's page](../internals/amqp-head.md#where-it-differs-from-rabbitmq-4-on-purpose).")


if __name__ == "__main__":
    Page(read(sys.argv[1]), read(sys.argv[2])).print()
