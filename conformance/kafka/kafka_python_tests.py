# SPDX-License-Identifier: Apache-2.0
"""Runs kafka-python's own integration tests, fetched at run time, against the broker under test.

The case passes if exactly the tests in `MISSING` fail, so remove a test from that list once it passes. Every test's
outcome appears on the page.
"""

import os
import sys

import cluster
from broker import Broker
from case import Case, Skip, expect
from client_tests import judge, run_pytest, run_with_retries

HERE = os.path.dirname(os.path.abspath(__file__))
NAME = "kafka/kafka-python's own integration tests"
# The broker version. The suite skips tests that need a newer one.
SPOKEN_VERSION = "4.4.0"
# Attempts per failing test; retries are reported. kafka-python 3.0.12 loses a subscription made during its first
# metadata request, then sleeps until the next refresh, five minutes later. A fast broker triggers this more often: 8 of
# 24 runs on a quiet machine.
TRIES_MAX = 6
# Expected failures: test -> reason.
MISSING = {}
if cluster.IS_ON:
    MISSING["test_admin_integration.py::test_alter_partition_reassignments"] = "a replica on every broker"


def own_tests(shared):
    if "kafka-python-tests" not in shared.programs:
        raise Skip(shared.absent.get("kafka-python-tests", "they were not fetched"))
    folder = shared.programs["kafka-python-tests"]
    ours = shared.kind is Broker
    with shared.fresh({"kafka.default_partitions": 4} if ours else None) as broker:
        outcomes, retried = run_with_retries(lambda tests: run(folder, broker, tests), MISSING, TRIES_MAX)
    expect(len(outcomes) > 40, f"only {len(outcomes)} tests were run")
    return judge(outcomes, retried, MISSING if ours else {})


def run(folder, broker, tests):
    """Runs all integration tests, or the named tests."""
    environment = {
        "KAFKA_URI": f"kafka://{broker.address}",
        "KAFKA_VERSION": SPOKEN_VERSION,
        # The Kafka installation directory, which only has to exist.
        "KAFKA_ROOT": folder,
        "TESTS": folder,
    }
    # The ignored tests launch their own TLS broker.
    arguments = ["-p", "kafka_python_plugin", "--ignore=test/integration/test_ssl_integration.py"]
    arguments += [f"test/integration/{test}" for test in tests] or ["test/integration"]
    return run_pytest(sys.executable, folder, arguments, environment, HERE)


def cases(shared):
    return [Case(NAME, "", "", "", lambda: own_tests(shared), lane="kafka-python's own")]
