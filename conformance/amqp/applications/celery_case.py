# SPDX-License-Identifier: Apache-2.0
"""Runs Celery workers and a caller against $BROKER. The argument names the case; the exit code is the result.

Owns: the worker processes, which exit with this program.
"""

import contextlib
import os
import signal
import subprocess
import sys
import tempfile
import time

from celery import chain, group
from celery_tasks import add, app, fails, slow, third_time

READY_S_MAX = 60
RESULT_S_MAX = 60


@contextlib.contextmanager
def worker(name):
    """Starts a worker and waits until it answers a ping."""
    command = [sys.executable, "-m", "celery", "-A", "celery_tasks", "worker", "--pool=prefork", "--concurrency=2", "--loglevel=warning"]
    process = subprocess.Popen([*command, f"--hostname={name}@conformance"], start_new_session=True)
    try:
        end = time.monotonic() + READY_S_MAX
        while not app.control.ping(destination=[f"{name}@conformance"], timeout=1):
            assert process.poll() is None, f"the worker ended with {process.returncode}"
            assert time.monotonic() < end, f"the worker is not ready within {READY_S_MAX} s"
        yield process
    finally:
        if process.poll() is None:
            process.send_signal(signal.SIGTERM)
            process.wait(60)


def tasks():
    """Results, groups, chains, errors, retries, a delay, remote control."""
    with worker("one"):
        assert add.delay(2, 3).get(timeout=RESULT_S_MAX) == 5
        sums = group(add.s(number, number) for number in range(50)).apply_async()
        assert sums.get(timeout=RESULT_S_MAX) == [2 * number for number in range(50)]
        assert chain(add.s(1, 2), add.s(3), add.s(4)).apply_async().get(timeout=RESULT_S_MAX) == 10
        assert third_time.delay().get(timeout=RESULT_S_MAX) == 2
        try:
            fails.delay().get(timeout=RESULT_S_MAX)
        except ValueError as error:
            assert str(error) == "as it should"
        else:
            raise AssertionError("a task that fails did not")
        begun = time.monotonic()
        assert add.apply_async((1, 1), countdown=2).get(timeout=RESULT_S_MAX) == 2
        assert time.monotonic() - begun >= 1.9, "it was not delayed"
        asked = app.control.inspect(timeout=5)
        assert "celery_tasks.add" in asked.registered()["one@conformance"]
        assert asked.active_queues()["one@conformance"][0]["name"] == app.conf.task_default_queue


def lost_worker():
    """A second worker completes the task of a killed worker."""
    with tempfile.NamedTemporaryFile("r", encoding="utf-8") as begun, worker("first") as first:
        result = slow.delay(begun.name, 3)
        end = time.monotonic() + READY_S_MAX
        while not begun.read():
            assert time.monotonic() < end, "the task does not begin"
            time.sleep(0.05)
        # Kill the worker's children too.
        os.killpg(first.pid, signal.SIGKILL)
        first.wait(10)
        with worker("second") as second:
            assert result.get(timeout=RESULT_S_MAX) == second.pid


{"tasks": tasks, "lost_worker": lost_worker}[sys.argv[1]]()
