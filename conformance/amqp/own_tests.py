# SPDX-License-Identifier: Apache-2.0
"""Runs the client libraries' own test suites, fetched from their package managers, against the broker under test.

A case passes if exactly the tests listed in `missing.py` fail. Every test's outcome appears on the page. All addresses
point to the broker on loopback. Tests that need other hosts are skipped: py-amqp's TLS tests and amqpstorm's management
API tests.

Two suites hard-code port 15672 for the management API. Each suite therefore gets its own broker in a private network
namespace, which requires root. `main` runs inside that namespace.
"""

import json
import os
import re
import shutil
import subprocess
import sys

from broker import Broker, Served
from brokers import Polylog, RabbitMq
from case import Case, Skip, expect
from client_tests import RUN_S_MAX, TEST_S_MAX, judge, run_pytest, run_with_retries
from missing import TESTS

HERE = os.path.dirname(os.path.abspath(__file__))
# A client can lose a race on a busy machine. With recovery on, a call of amqp091-go 1.17.0 never returns if the client
# has already reopened the channel that the broker closed in its answer.
TRIES_MAX = 2
# The management API port that these suites hard-code.
MANAGEMENT_PORT = 15672
MANAGERS = ("amqp091-go", "amqpstorm")
GO_TEST = re.compile(r"^(?:Test|Fuzz|Example)\w*$", re.MULTILINE)
GO_VERDICT = re.compile(r"^--- (PASS|SKIP): ", re.MULTILINE)
GO_OUTCOMES = {"PASS": "passed", "SKIP": "skipped"}


def go_tests(_python, program, broker, tests):
    """Runs all tests of a Go test binary, or the named tests.

    Each test gets a process of its own, because a panic or a timeout ends the whole process. Neither that test nor the
    later ones would then report an outcome.
    """
    environment = {**os.environ, "AMQP_URL": f"amqp://guest:guest@{broker.address}/"}

    def output(*options):
        command = [program, f"-test.timeout={TEST_S_MAX}s", *options]
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=RUN_S_MAX, check=False)

    def outcome(test):
        done = output("-test.v", f"-test.run=^{test}$")
        verdict = GO_VERDICT.search(done.stdout)
        if done.returncode != 0 or verdict is None:
            return "failed", done.stdout[-1500:] + done.stderr[:3000]
        return GO_OUTCOMES[verdict[1]], done.stdout[: verdict.start()][-1500:]

    tests = tests or GO_TEST.findall(output("-test.list=.").stdout)
    expect(tests, lambda: f"{program} lists no test")
    return {test: outcome(test) for test in tests}


def python_tests(python, folder, tests, plugins, environment, default):
    """Runs `default`, or the named tests, with pytest."""
    arguments = [word for plugin in plugins for word in ("-p", plugin)]
    arguments += [os.path.join(os.path.dirname(default[0]), test) for test in tests] or default
    return run_pytest(python, folder, arguments, {"PYTHONDONTWRITEBYTECODE": "1", **environment}, HERE)


def py_amqp(python, folder, broker, tests):
    host, port = broker.host_port
    environment = {"RABBITMQ_HOST": host, "RABBITMQ_5672_TCP": str(port)}
    return python_tests(python, folder, tests, [], environment, ["t/integration/test_rmq.py", "-k", "not tls"])


def kombu(python, folder, broker, tests):
    host, port = broker.host_port
    environment = {"RABBITMQ_HOST": host, "RABBITMQ_5672_TCP": str(port)}
    return python_tests(python, folder, tests, [], environment, ["t/integration/test_py_amqp.py"])


def amqpstorm(python, folder, broker, tests):
    host, port = broker.host_port
    address = f"amqp://guest:guest@{broker.address}/%2F"
    environment = {
        "AMQP_HOST": host, "AMQP_PORT": str(port), "AMQP_USERNAME": "guest", "AMQP_PASSWORD": "guest", "AMQP_URI": address,
        "AMQP_HTTP_URL": f"http://127.0.0.1:{MANAGEMENT_PORT}", "AMQP_SSL_HOST": host, "AMQP_SSL_URI": address,
    }
    where = "amqpstorm/tests/functional/"
    default = [where, f"--ignore={where}ssl", f"--ignore={where}management"]
    return python_tests(python, folder, tests, ["amqpstorm_port"], environment, default)


# Suite name -> runner.
SUITES = {"amqp091-go": go_tests, "py-amqp": py_amqp, "kombu": kombu, "amqpstorm": amqpstorm}


def main(kind, name, program, python, broker, scratch):
    """Runs a suite, and prints [{test: [outcome, reason]}, {retried test: its failures}] in its last line."""
    Broker.program, Served.scratch = broker, scratch
    kind, missing = (Polylog, TESTS[name]) if kind == Polylog.brand else (RabbitMq, {})
    management = {"amqp.management_bind": f"127.0.0.1:{MANAGEMENT_PORT}"} if kind is Polylog else {"management": MANAGEMENT_PORT}
    with kind(management) if name in MANAGERS else kind().demoted() as served:
        result = run_with_retries(lambda tests: SUITES[name](python, program, served, tests), missing, TRIES_MAX)
    print(json.dumps(result))


def run(shared, name):
    program, python = shared.programs.get(f"{name}-tests"), shared.programs.get("applications")
    if program is None or python is None:
        raise Skip(shared.absent.get(f"{name}-tests", "its tests were not fetched"))
    if shared.kind not in (Polylog, RabbitMq):
        raise Skip("the broker is somebody else's")
    command = [sys.executable, __file__, shared.kind.brand, name, program, python, str(Broker.program), Served.scratch]
    if os.geteuid() == 0 and shutil.which("unshare") and shutil.which("ip"):
        command = ["unshare", "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh", *command]
    done = subprocess.run(command, capture_output=True, text=True, timeout=3 * RUN_S_MAX, check=False)
    expect(done.returncode == 0, lambda: f"it ended with {done.returncode}:\n{done.stdout[-1000:]}\n{done.stderr[-3000:]}")
    outcomes, retried = json.loads(done.stdout.splitlines()[-1])
    return judge(outcomes, retried, TESTS[name] if shared.kind is Polylog else {})


def cases(shared):
    if not shared.quick:
        for name in SUITES:
            yield Case(f"amqp/{name}'s own tests", "", "", "", lambda name=name: run(shared, name), lane="own tests")


if __name__ == "__main__":
    main(*sys.argv[1:])
