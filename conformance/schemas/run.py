# SPDX-License-Identifier: Apache-2.0
"""The conformance suite of the schema registry: plain HTTP, Confluent's Python serializers, and franz-go's client."""

import functools
import os
import subprocess
import sys

sys.path.insert(0, os.path.dirname(os.path.dirname(os.path.abspath(__file__))))

import api
import confluent_kafka
import serializers
from broker import Broker
from case import Case, Skip, equal, selected
from runner import read_arguments, run_or_list


@functools.cache
def shared_broker():
    return Broker()


def franz_go(given, broker):
    program = dict(path.split("=", 1) for path in given.paths).get("franz-go")
    if not program:
        raise Skip(dict(why.split("=", 1) for why in given.absent).get("franz-go", "franz-go is not installed"))
    ran = subprocess.run([program, api.Registry(broker.nodes[0]).url], capture_output=True, text=True, timeout=120)
    equal(ran.returncode, 0, ran.stderr)


def cases(given):
    def case(name, run, client="", version=""):
        # A second try would meet the first try's subjects.
        name = f"{client}/{name}" if client else name
        return Case(name, client, version, "schemas", lambda: run(shared_broker()), lane="all", retries=False)

    python = {"client": "confluent-kafka", "version": confluent_kafka.version()}
    return [
        case("subjects, versions and error codes", api.subjects_and_versions),
        case("soft and permanent deletes", api.deletes),
        case("all seven levels", api.levels),
        case("configs, aliases, metadata and rules", api.configs_and_contracts),
        case("modes and imports", api.modes),
        case("a foreign page can do nothing", api.foreign_pages),
        case("a tenant has its own subjects until its namespace ends", api.namespaces),
        case("one of many rival schemas wins, on every node", api.races),
        case("no credentials on loopback", serializers.without_credentials, **python),
        case("avro", serializers.avro, **python),
        case("record names and references", serializers.avro_by_record_name, **python),
        case("json", serializers.json_schema, **python),
        case("protobuf", serializers.protobuf, **python),
        case("every call", functools.partial(franz_go, given), "franz-go", "sr 1.9.0"),
        Case("schemas and ids survive a kill", "", "", "durability", api.survives_a_kill, lane="all"),
    ]


if __name__ == "__main__":
    arguments = read_arguments(__doc__)
    run_or_list(selected(cases(arguments), arguments.only), arguments)
    if shared_broker.cache_info().currsize:
        shared_broker().stop()
