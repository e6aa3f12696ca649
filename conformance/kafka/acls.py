# SPDX-License-Identifier: Apache-2.0
"""Tests the unmodified kafka-acls, and the effect of its ACLs on users who log in with Kafka's own tools.

Owns: the cases and their broker. Must not know: which broker is under test.

Apache Kafka applies an ACL a moment after its answer, so each change waits until the list shows that change.
"""

import re

from case import Case, Skip, equal, until
from group_wire import GroupWire
from secured import SECURITY, Secured, password
from tools import CONFIGS, CONSOLE_CONSUMER, CONSOLE_PRODUCER, GROUPS, PACKAGE, RUN_S_MAX, TOPICS, KafkaTools, says

ACLS = PACKAGE + "AclCommand"
ENTRY = re.compile(r"principal=User:(\S+), host=(\S+), operation=(\w+), permissionType=(\w+)")
ALL = []


def acl_case(title):
    return lambda run: ALL.append((title, run))


class Fixture:
    """One broker for all cases. Each case has a user of its own, and names its topics and groups after that user."""

    def __init__(self, kind):
        self.secured = Secured(kind, users=[run.__name__ for _, run in ALL], permitted=False)
        self.tools = KafkaTools(self.secured.broker.address)

    def close(self):
        self.tools.close()
        self.secured.broker.stop()

    def create(self, *topics):
        with GroupWire(self.secured.broker.host_port) as wire:
            for topic in topics:
                wire.made(topic, 1)

    def listed(self, words):
        return sorted(" ".join(entry) for entry in ENTRY.findall(self.tools.well(ACLS, "--list", *words.split()).out))

    def change(self, words, count):
        """Runs kafka-acls as a super user, and waits until the number of ACLs has changed by `count`."""
        wanted = len(self.listed("")) + count
        self.tools.well(ACLS, "--force", *words.split())
        until(lambda: len(self.listed("")) == wanted, RUN_S_MAX, f"{wanted} ACLs are listed")

    def run_as(self, user, main, words, given=""):
        login = f'{SECURITY}plain.PlainLoginModule required username="{user}" password="{password(user)}";'
        settings = f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={login}\n"
        arguments = ["--command-config", self.secured.write(f"{user}.properties", settings), *words.split()]
        return self.tools.end(self.tools.start(main, *arguments, input=given, address=self.secured.sasl_address))


def cases(shared):
    """The cases, for run.py."""
    missing = shared.absent.get("apache-kafka") or shared.absent.get("openssl")
    for title, run in ALL:

        def one(run=run):
            if missing:
                raise Skip(missing)
            if "acls" not in shared.open:
                shared.open["acls"] = Fixture(shared.kind), None
            run(shared.open["acls"][0])

        version = "" if missing else KafkaTools.version
        yield Case(f"kafka/kafka-tools/acls {run.__name__}", KafkaTools.name, version, title, one)


@acl_case("kafka-acls --add, --list, --remove: literal, prefixed, match, hosts, a wrong principal")
def patterns(place):
    allow = "--allow-principal User:patterns --operation Read --topic patterns.a"
    place.change(f"--add {allow}", 1)
    place.change(f"--add {allow}", 0)
    prefixed = "--topic patterns. --resource-pattern-type prefixed"
    place.change(f"--add --deny-principal User:patterns --deny-host 10.0.0.1 {prefixed}", 1)
    equal(place.listed("--topic patterns.a"), ["patterns * READ ALLOW"], "literal ACLs")
    matching = "--principal User:patterns --topic patterns.a --resource-pattern-type match"
    equal(place.listed(matching), ["patterns * READ ALLOW", "patterns 10.0.0.1 ALL DENY"], "matching ACLs")
    place.change(f"--remove {allow}", -1)
    place.change(f"--remove {prefixed}", -1)
    place.tools.fails("principalType", ACLS, "--add", "--allow-principal", "patterns", "--topic", "patterns.a")


@acl_case("kafka-acls --producer, --consumer: an ordinary user writes idempotently, reads in a group and commits")
def worker(place):
    place.create("worker")
    says(place.run_as("worker", CONSOLE_PRODUCER, "--topic worker --sync", "no\n"), "AuthorizationException")
    place.change("--add --allow-principal User:worker --producer --topic worker", 3)
    write = "--topic worker --sync --command-property enable.idempotence=true"
    equal(place.run_as("worker", CONSOLE_PRODUCER, write, "one\ntwo\n").exit, 0, "the producer's exit code")
    read = "--topic worker --group worker --from-beginning --max-messages 1"
    says(place.run_as("worker", CONSOLE_CONSUMER, read), "GroupAuthorizationException")
    place.change("--add --allow-principal User:worker --consumer --topic worker --group worker", 2)
    for line in ("one", "two"):
        equal(place.run_as("worker", CONSOLE_CONSUMER, read).lines(), [line], "the group's next record")
    equal(place.run_as("worker", GROUPS, "--list").lines(), ["worker"], "the visible groups")
    says(place.run_as("worker", GROUPS, "--delete --group worker"), "GroupAuthorizationException")


@acl_case("kafka-acls --deny-principal: a denial beats a wildcard, only from its host; Read implies only Describe")
def denial(place):
    place.create("denial.open", "denial.closed")
    place.change("--add --allow-principal User:denial --operation Read --topic *", 1)
    place.change("--add --deny-principal User:* --deny-host 127.0.0.1 --topic denial.closed", 1)
    place.change("--add --deny-principal User:* --deny-host 10.0.0.1 --topic denial.open", 1)
    equal(place.run_as("denial", TOPICS, "--list --topic denial.*").lines(), ["denial.open"], "the visible topics")
    for main, words in [
        (CONSOLE_CONSUMER, "--topic denial.closed --partition 0 --offset earliest"),
        (CONFIGS, "--describe --topic denial.open"),
        (TOPICS, "--delete --topic denial.open"),
        (TOPICS, "--create --topic denial.new"),
    ]:
        says(place.run_as("denial", main, words), "TopicAuthorizationException")


@acl_case("kafka-acls --cluster, --transactional-id, --idempotent: a user creates topics and manages ACLs")
def cluster(place):
    says(place.run_as("cluster", ACLS, "--list"), "ClusterAuthorizationException")
    place.change("--add --allow-principal User:cluster --operation Alter --operation Create --cluster", 2)
    says(place.run_as("cluster", TOPICS, "--create --topic cluster"), "Created topic cluster.")
    grant = "--add --allow-principal User:later --producer --topic cluster --transactional-id t --idempotent"
    equal(place.run_as("cluster", ACLS, grant).exit, 0, "the exit code")
    until(lambda: len(place.listed("--principal User:later")) == 6, RUN_S_MAX, "six ACLs are listed")
    equal(place.listed("--principal User:later --cluster"), ["later * IDEMPOTENT_WRITE ALLOW"], "the cluster's ACLs")
