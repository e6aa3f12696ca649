# SPDX-License-Identifier: Apache-2.0
"""A pytest plugin that writes each test's {"test", "outcome", "reason"} as a JSON line to the file $OUTCOMES."""

import json
import os


def pytest_runtest_logreport(report):
    # A failure in setup or teardown fails the test too.
    if report.when == "call" or report.outcome != "passed":
        # For a skipped test, the reason is the third element of `longrepr`.
        reason = "" if report.passed else report.longrepr[2] if report.skipped else str(report.longrepr)
        told = {"test": report.nodeid.split("/")[-1], "outcome": report.outcome, "reason": reason}
        with open(os.environ["OUTCOMES"], "a", encoding="utf-8") as file:
            file.write(json.dumps(told) + "\n")
