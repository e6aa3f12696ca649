# SPDX-License-Identifier: Apache-2.0
"""Runs kafka-python's own integration tests, fetched at run time, against the broker under test.

The case passes if exactly the tests in `MISSING` fail, so remove a test from that list once it passes. Every test's
outcome appears on the page.
"""

import json
import os
import subprocess
import sys

import cluster
from broker import Broker
from case import Case, Retried, Skip, expect

NAME = "kafka/kafka-python's own integration tests"
# The broker version. The suite skips tests that need a newer one.
SPOKEN_VERSION = "4.4.0"
RUN_S_MAX = 900
# Attempts per failing test; retries are reported. kafka-python 3.0.12 loses a subscription made during its first
# metadata request, then sleeps until the next refresh, five minutes later. A fast broker triggers this more often: 8 of
# 24 runs on a quiet machine.
TRIES_MAX = 6
TEST_S_MAX = 120
# Expected failures: test -> reason.
MISSING = {}
if cluster.IS_ON:
    MISSING["test_admin_integration.py::test_alter_partition_reassignments"] = "a replica on every broker"


def own_tests(shared):
    if "kafka-python-tests" not in shared.programs:
        raise Skip(shared.absent.get("kafka-python-tests", "they were not fetched"))
    folder = shared.programs["kafka-python-tests"]
    ours = shared.kind is Broker
    failures = {}
    with shared.fresh({"kafka.default_partitions": 4} if ours else None) as broker:
        outcomes = run(folder, broker, ["test/integration"])
        for _ in range(TRIES_MAX - 1):
            again = [test for test, told in outcomes.items() if told["outcome"] == "failed" and test not in MISSING]
            if not again:
                break
            for test in again:
                failures.setdefault(test, outcomes[test]["reason"])
            outcomes.update(run(folder, broker, [f"test/integration/{test}" for test in again]))
    expect(len(outcomes) > 40, f"only {len(outcomes)} tests were run")
    missing = MISSING if ours else {}
    wrong = []
    for test, told in outcomes.items():
        wanted = "failed" if test in missing else told["outcome"] if told["outcome"] == "skipped" else "passed"
        if told["outcome"] != wanted:
            wrong.append(f"{test}: {told['outcome']}, and not {wanted}\n{told['reason']}")
    wrong += [f"{test} was not run" for test in missing if test not in outcomes]
    note = {}
    for test, told in sorted(outcomes.items()):
        why = told["reason"].removeprefix("Skipped: ") if told["outcome"] == "skipped" else missing.get(test, "")
        note[test] = [told["outcome"], why]
    expect(not wrong, lambda: "\n\n".join(wrong))
    return Retried(note, failures)


def run(folder, broker, tests):
    here = os.path.dirname(os.path.abspath(__file__))
    outcomes = broker.data_dir + ".outcomes"
    if os.path.exists(outcomes):
        os.remove(outcomes)
    environment = {
        **os.environ,
        "PYTHONPATH": os.pathsep.join([here, os.path.dirname(here)]),
        "KAFKA_URI": f"kafka://{broker.address}",
        "KAFKA_VERSION": SPOKEN_VERSION,
        # The Kafka installation directory, which only has to exist.
        "KAFKA_ROOT": folder,
        "TESTS": folder,
        "OUTCOMES": outcomes,
    }
    command = [sys.executable, "-m", "pytest", "-q", "-p", "kafka_python_plugin", "-p", "outcomes", "-p", "no:cacheprovider"]
    command += ["--show-capture=no", f"--timeout={TEST_S_MAX}", *tests]
    # These tests launch their own TLS broker.
    command += ["--ignore=test/integration/test_ssl_integration.py"]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=RUN_S_MAX, check=False)
    # Exit code 1 means failed tests, which are checked individually.
    expect(done.returncode in (0, 1), lambda: f"pytest: {done.returncode}\n{done.stdout[-3000:]}\n{done.stderr[-3000:]}")
    told = {}
    with open(outcomes, encoding="utf-8") as file:
        for line in map(json.loads, file):
            # A test's worst report is its outcome.
            if told.get(line["test"], {}).get("outcome") != "failed":
                told[line["test"]] = line
    return told


def cases(shared):
    return [Case(NAME, "", "", "", lambda: own_tests(shared), lane="kafka-python's own")]
