# SPDX-License-Identifier: Apache-2.0
"""The clients of the Remoting protocol.

A client's program takes `ADDRESS PREFIX FEATURE...` and runs those features side by side, because most features wait
for a timer. Each feature owns the topic and the group `PREFIX + FEATURE`. For each feature the program prints one line:
`CASE FEATURE passed`, or the reason of the failure in place of `passed`.

ADDRESS is a list with semicolons. With `APPLICATION_SECRET` in the environment, each feature signs as the user
`PREFIX + FEATURE`. With `HURRIED`, a Java client shortens its intervals. `page.py` lists every changed setting.
"""

import functools
import itertools
import os
import pathlib
import re
import subprocess

from broker import Served
from brokers import JAVA
from case import Case, expect
from wire import APPLICATION_SECRET, Wire

TITLES = {
    "fields": "a message keeps its ids, tag, keys and properties",
    "creation": "the first send creates the topic",
    "async": "asynchronous send",
    "oneway": "one-way send",
    "batch": "batch send",
    "compression": "compressed bodies (zlib; the 5.x client also lz4 and zstd)",
    "large": "a body of 4 MB passes, and 5 MiB are refused",
    "inflation": "compressed bodies that inflate to 6 and 50 MB",
    "tags": "tag filter",
    "sql": "SQL92 filter",
    "pull": "pull consumer",
    "litepull": "lite pull consumer, with commit and seek",
    "orderly": "orderly consumption",
    "suspension": "an orderly consumer gives a message up as a dead letter",
    "broadcast": "broadcast",
    "rebalance": "members share the queues",
    "resume": "a group resumes at its offset",
    "reset": "a running consumer follows a reset",
    "retry": "retries, then the dead-letter topic",
    "delay": "delay level",
    "forward": "a consumed message is sent on with all its properties",
    "transaction": "commit and rollback",
    "check": "the broker checks an undecided transaction",
    "request": "request and reply",
    "query": "query by key",
    "view": "query by id and offset id",
    "trace": "message trace",
    "binary": "binary headers",
    "signatures": "ACL signatures",
    "unknown": "a broker that needs no key ignores an unknown key",
    "stranger": "a producer without credentials learns the cause",
    "timer": "timer message",
    "recall": "recall of a timer message",
    "assignment": "the broker assigns the queues",
    "pop": "POP, with a retry",
    "compaction": "a compaction topic demands keys",
    "dashboard": "the admin calls of RocketMQ Dashboard",
}
# The features that each generation of the Java client has added.
SINCE = {
    3.6: ["suspension", "view"],
    4.2: ["batch", "sql", "binary"],
    4.5: ["trace", "signatures", "unknown"],
    4.9: ["litepull", "request"],
    5: ["timer", "recall", "assignment", "pop", "compaction", "dashboard"],
}
# These features need a process of their own. A quick run leaves them out.
ALONE = ["binary", "signatures", "unknown", "stranger", "inflation"]
# A quick run leaves these features out too.
SLOW = ["forward", "suspension"]
# Apache demands these rights too. NAME is the feature's group.
DEAD_LETTERS = [("%DLQ%NAME", ["Sub"])]
MORE_TOPICS = {"retry": DEAD_LETTERS, "suspension": DEAD_LETTERS, "trace": [("RMQ_SYS_TRACE_TOPIC", ["Pub", "Sub"])]}
HERE = pathlib.Path(__file__).resolve().parent
RUN_S_MAX = 400


def java(folder, *main, classes=None):
    options = ["-Xmx512m", f"-Duser.home={Served.scratch}", "-Dfile.encoding=UTF-8", "-Drocketmq.log.level=WARN"]
    # The Netty of the 4.2 and 4.5 clients is older than Java's modules.
    options += [f"--add-opens=java.base/{package}=ALL-UNNAMED" for package in ("java.nio", "sun.nio.ch")]
    return [*JAVA, *options, "-cp", f"{classes or f'{folder}/classes'}:{folder}/jars/*", *main]


def java_cases(main):
    def command(folder, features):
        return java(folder, f"-Drocketmq.serialize.type={'ROCKETMQ' if 'binary' in features else 'JSON'}", "Trial", main)

    return command


def alibaba_cases(*names):
    """The 3.x clients have the same classes in another package, so their program is compiled from renamed sources."""

    @functools.cache
    def compiled(folder):
        classes = pathlib.Path(Served.scratch, f"classes-{names[-1]}")
        classes.mkdir()
        for source in (HERE / "java" / f"{name}.java" for name in ("Trial", "3.2/Transactions", *names)):
            text = source.read_text(encoding="utf-8").replace("org.apache.rocketmq", "com.alibaba.rocketmq")
            (classes / source.name).write_text(text, encoding="utf-8")
        subprocess.run(["javac", f"-J{JAVA[1]}", "-cp", f"{folder}/jars/*", *classes.iterdir()], check=True)
        return classes

    return lambda folder, _features: java(folder, "Trial", names[-1], classes=compiled(folder))


def features_of(generation):
    later = [feature for since, features in SINCE.items() if since > generation for feature in features]
    return [feature for feature in TITLES if feature not in later]


def python_cases(python, _features):
    return [python, HERE / "python" / "cpp_program.py"]


GO = "fields creation async oneway batch compression tags sql orderly broadcast retry delay check request signatures"
CPP = "fields creation oneway batch compression tags pull orderly delay signatures"
ONS = """fields creation async oneway compression tags sql litepull orderly suspension retry transaction check timer
signatures unknown"""
# These clients come without a signer.
UNSIGNED = ["java-4.2", "java-3.6", "java-3.2"]
# Name, version, command and features.
CLIENTS = [
    ("java-5", "5.5.1", java_cases("Cases5"), list(TITLES)),
    ("java-4", "4.9.8", java_cases("Cases49"), features_of(4.9)),
    ("java-4.5", "4.5.2", java_cases("Cases45"), features_of(4.5)),
    ("java-4.2", "4.2.0", java_cases("Cases42"), features_of(4.2)),
    ("java-3.6", "3.6.2", alibaba_cases("Cases", "Cases36"), features_of(3.6)),
    ("java-3.2", "3.2.6", alibaba_cases("Cases"), features_of(3.2)),
    ("ons", "1.8.8.8", java_cases("OnsCases"), ONS.split()),
    ("go", "2.1.2", lambda program, _features: [program], GO.split()),
    ("python-cpp", "0.4.4", python_cases, CPP.split()),
    ("spring", "2.3.6", java_cases("SpringCases"), ["tags", "orderly", "check", "timer"]),
]


class Client:
    """The first case runs the program for all selected features. A second try runs its own feature again."""

    def __init__(self, shared, name, version, command, features):
        self.shared, self.name, self.command = shared, name, command
        self.cases = {
            feature: Case(f"rocketmq/{name}/{feature}", name, version, TITLES[feature], lambda f=feature: self.judge(f))
            for feature in features
            if not (shared.quick and feature in ALONE + SLOW)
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
        command = self.command(self.shared.program(self.name), features)
        prefix = f"{self.name.replace('.', '')}-{next(self.runs)}-"
        broker = self.broker(prefix, features)
        # The features that wait longest stand last, and start first.
        command += [broker.address_list, prefix, *reversed(features)]
        environment = {**os.environ, "HOME": Served.scratch}
        if broker.admin:
            environment["APPLICATION_SECRET"] = APPLICATION_SECRET
        if self.shared.quick:
            environment["HURRIED"] = "true"
        done = subprocess.run(command, capture_output=True, env=environment, timeout=RUN_S_MAX, check=False)
        expect(broker.alive(), lambda: f"the broker ended:\n{broker.log()}")
        with open(os.path.join(Served.scratch, f"{prefix}output.log"), "wb") as log:
            log.write(done.stdout + done.stderr)
        self.outcomes.update(dict.fromkeys(features, f"the program ended with {done.returncode}: {done.stderr[-500:]}"))
        self.outcomes.update(re.findall(r"^CASE (\w+) (.*)$", done.stdout.decode(errors="replace"), re.MULTILINE))

    def broker(self, prefix, features):
        is_open = features == ["unknown"] or (self.name in UNSIGNED and features != ["stranger"])
        broker = self.shared.broker() if is_open else self.shared.broker_for_signers()
        with Wire(broker.broker_address, user=broker.admin) as wire, Wire(broker.address, user=broker.admin) as names:
            for feature in features:
                name = prefix + feature
                wire.create_topic(name, 4, "+cleanup.policy=COMPACTION" if feature == "compaction" else "")
                names.await_route(name)
                if broker.admin:
                    more = [(topic.replace("NAME", name), actions) for topic, actions in MORE_TOPICS.get(feature, [])]
                    wire.create_application(name, more)
                if (self.name, feature) == ("java-3.2", "retry"):
                    wire.create_group(name, retryMaxTimes=2)
        return broker


def cases(shared):
    return [case for row in CLIENTS if shared.includes(row[0]) for case in Client(shared, *row).cases.values()]
