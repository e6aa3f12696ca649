# SPDX-License-Identifier: Apache-2.0
"""Runs a client library's own test suite, retries its failed tests and judges the outcomes.

Outcomes have the shape {test: (outcome, reason)}, where an outcome is "passed", "failed" or "skipped". Expected failures
have the shape {test: why it fails}.
"""

import json
import os
import subprocess
import tempfile

from case import Retried, expect

HERE = os.path.dirname(os.path.abspath(__file__))
RUN_S_MAX = 900
TEST_S_MAX = 120


def run_pytest(python, folder, arguments, environment, plugin_folder):
    """Runs pytest in `folder`, and returns the outcomes. `plugin_folder` holds the plugins that `arguments` name."""
    command = [python, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "outcomes", "--show-capture=no"]
    command += [f"--timeout={TEST_S_MAX}", *arguments]
    with tempfile.NamedTemporaryFile("r", encoding="utf-8") as reports:
        environment = {**os.environ, "PYTHONPATH": os.pathsep.join([plugin_folder, HERE]), "OUTCOMES": reports.name, **environment}
        done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, timeout=RUN_S_MAX, check=False)
        # Exit code 1 means failed tests, which are checked individually.
        expect(done.returncode in (0, 1), lambda: f"pytest: {done.returncode}\n{done.stdout[-3000:]}\n{done.stderr[-3000:]}")
        outcomes = {}
        for report in map(json.loads, reports):
            # A test's worst report is its outcome.
            if outcomes.get(report["test"], ("",))[0] != "failed":
                outcomes[report["test"]] = report["outcome"], report["reason"]
    return outcomes


def run_with_retries(run, expected_failures, tries_max):
    """Calls `run(())` for all tests, then `run(tests)` for the unexpected failures, until each has had `tries_max` tries.

    Returns the last outcomes, and {retried test: the reasons of the failures that were retried}.
    """
    outcomes = run(())
    retried = {}
    for _ in range(tries_max - 1):
        failed = [test for test, (outcome, _) in outcomes.items() if outcome == "failed" and test not in expected_failures]
        if not failed:
            break
        for test in failed:
            retried.setdefault(test, []).append(outcomes[test][1])
        outcomes.update(run(failed))
    return outcomes, retried


def judge(outcomes, retried, expected_failures):
    """Fails unless exactly the expected tests have failed. Returns the case's result, with each outcome for the page."""
    expect(outcomes, "no test was run")
    wrong = [f"{test} was not run" for test in expected_failures if test not in outcomes]
    note = {}
    for test, (outcome, reason) in sorted(outcomes.items()):
        wanted = "failed" if test in expected_failures else "skipped" if outcome == "skipped" else "passed"
        if outcome != wanted:
            wrong.append(f"{test}: {outcome}, and not {wanted}\n{reason}")
        note[test] = [outcome, reason.removeprefix("Skipped: ") if outcome == "skipped" else expected_failures.get(test, "")]
    expect(not wrong, lambda: "\n\n".join(wrong))
    return Retried(note, retried)
