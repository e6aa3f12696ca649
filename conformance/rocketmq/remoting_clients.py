# SPDX-License-Identifier: Apache-2.0
"""The clients of the Remoting protocol.

A client's program takes `ADDRESS PREFIX FEATURE...` and runs those features side by side, because most features wait
for a timer. Each feature owns the topic and the group `PREFIX + FEATURE`. For each feature the program prints one line:
`CASE FEATURE passed`, or the reason of the failure in place of `passed`.
"""

import itertools
import os
import re
import subprocess

from broker import Served
from brokers import JAVA
from case import Case, expect
from wire import Wire

TITLES = {
    "fields": "a message keeps its ids, tag, keys and properties",
    "creation": "the first send creates the topic",
    "async": "asynchronous send",
    "oneway": "one-way send",
    "batch": "batch send",
    "compression": "compressed bodies (zlib; the 5.x client also lz4 and zstd)",
    "large": "a body of 4 MB passes, and 5 MiB are refused",
    "tags": "tag filter",
    "sql": "SQL92 filter",
    "pull": "pull consumer",
    "litepull": "lite pull consumer, with commit and seek",
    "orderly": "orderly consumption",
    "broadcast": "broadcast",
    "rebalance": "members share the queues",
    "resume": "a group resumes at its offset",
    "reset": "a running consumer follows a reset",
    "retry": "retries, then the dead-letter topic",
    "delay": "delay level",
    "transaction": "commit and rollback",
    "check": "the broker checks an undecided transaction",
    "request": "request and reply",
    "query": "query by key, id and offset id",
    "trace": "message trace",
    "binary": "binary headers",
    "signatures": "ACL signatures",
    "timer": "timer message",
    "recall": "recall of a timer message",
    "assignment": "the broker assigns the queues",
    "pop": "POP, with a retry",
    "compaction": "a compaction topic demands keys",
    "dashboard": "the admin calls of RocketMQ Dashboard",
}
SINCE_5 = ["timer", "recall", "assignment", "pop", "compaction", "dashboard"]
# These features need a process of their own. A quick run leaves them out.
ALONE = ["binary", "signatures"]
ADMIN = ("admin", "admin-secret")
RUN_S_MAX = 400


def java(folder, *main):
    options = ["-Xmx512m", f"-Duser.home={Served.scratch}", "-Dfile.encoding=UTF-8", "-Drocketmq.log.level=WARN"]
    return [*JAVA, *options, "-cp", f"{folder}/classes:{folder}/jars/*", *main]


def java_cases(main):
    def command(folder, features):
        return java(folder, f"-Drocketmq.serialize.type={'ROCKETMQ' if 'binary' in features else 'JSON'}", "Trial", main)

    return command


def python_cases(python, _features):
    return [python, os.path.join(os.path.dirname(os.path.abspath(__file__)), "python", "cpp_program.py")]


GO = "fields creation async oneway batch compression tags sql orderly broadcast retry delay check request signatures"
CPP = "fields creation oneway batch compression tags pull orderly delay signatures"
# Name, version, command and features.
CLIENTS = [
    ("java-5", "5.5.0", java_cases("Cases5"), list(TITLES)),
    ("java-4", "4.9.8", java_cases("Cases4"), [feature for feature in TITLES if feature not in SINCE_5]),
    ("go", "2.1.2", lambda program, _features: [program], GO.split()),
    ("python-cpp", "0.4.4", python_cases, CPP.split()),
    ("spring", "2.3.4", java_cases("SpringCases"), ["tags", "orderly", "check", "timer"]),
]


class Client:
    """The first case runs the program for all selected features. A second try runs its own feature again."""

    def __init__(self, shared, name, version, command, features):
        self.shared, self.name, self.command = shared, name, command
        self.cases = {
            feature: Case(f"rocketmq/{name}/{feature}", name, version, TITLES[feature], lambda f=feature: self.judge(f))
            for feature in features
            if not (shared.quick and feature in ALONE)
        }
        self.unstarted = [feature for feature in self.cases if feature not in ALONE]
        self.outcomes = {}
        self.runs = itertools.count(1)

    def judge(self, feature):
        if feature in self.unstarted:
            together, self.unstarted = self.unstarted, []
            self.run([each for each in together if self.cases[each].name in self.shared.selected])
        elif feature not in self.outcomes:
            self.run([feature])
        outcome = self.outcomes.pop(feature)
        expect(outcome == "passed", outcome)

    def run(self, features):
        command, prefix = self.command(self.shared.program(self.name), features), f"{self.name}-{next(self.runs)}-"
        broker = self.broker(prefix, features)
        # The features that wait longest stand last, and start first.
        command += [broker.address, prefix, *reversed(features)]
        environment = {**os.environ, "HOME": Served.scratch}
        done = subprocess.run(command, capture_output=True, env=environment, timeout=RUN_S_MAX, check=False)
        expect(broker.alive(), lambda: f"the broker ended:\n{broker.log()}")
        with open(os.path.join(Served.scratch, f"{prefix}output.log"), "wb") as log:
            log.write(done.stdout + done.stderr)
        self.outcomes.update(dict.fromkeys(features, f"the program ended with {done.returncode}: {done.stderr[-500:]}"))
        self.outcomes.update(re.findall(r"^CASE (\w+) (.*)$", done.stdout.decode(errors="replace"), re.MULTILINE))

    def broker(self, prefix, features):
        if features == ["signatures"]:
            return self.shared.broker(ADMIN)
        broker = self.shared.broker()
        with Wire(broker.broker_address) as wire, Wire(broker.address) as names:
            for feature in features:
                wire.create_topic(prefix + feature, 4, "+cleanup.policy=COMPACTION" if feature == "compaction" else "")
                names.await_route(prefix + feature)
        return broker


def cases(shared):
    return [case for row in CLIENTS if shared.includes(row[0]) for case in Client(shared, *row).cases.values()]
