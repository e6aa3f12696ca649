# SPDX-License-Identifier: Apache-2.0
"""Workers beside every node and on other machines, and TLS for their clients."""

import contextlib
import os
import re
import subprocess

from case import equal, expect, until
from served import KEYS, PASSWORD, WAIT_S, Served, case, children, connect, failure, program, rows, shared, status

COUNT = "SELECT count(*) FROM orders"


def remote_command(broker, *flags):
    ports = ["--http-port", broker.http_address.rsplit(":", 1)[1], "--kafka-port", str(broker.host_port[1])]
    return [program(), "--broker", "127.0.0.1", *ports, "--postgres", "127.0.0.1:0", "--scratch", Served.scratch, *flags]


def worker_log(broker):
    with open(f"{broker.log_path}.worker", encoding="utf-8") as file:
        return file.read()


@contextlib.contextmanager
def remote_worker(broker, login, *flags):
    """Runs a worker as another machine would. Yields the process, and its address for PostgreSQL clients."""
    with open(f"{broker.log_path}.worker", "wb") as log:
        process = subprocess.Popen(remote_command(broker, *flags), env={"POLYLOG_LOGIN": login}, stderr=log)
    try:
        until(lambda: "accepts the worker" in worker_log(broker), WAIT_S, lambda: f"the worker starts: {worker_log(broker)}")
        yield process, re.search(r"clients connect to (\S+)", worker_log(broker))[1]
    finally:
        process.kill()
        process.wait()


def another_machine():
    broker = shared()
    refused = subprocess.run(remote_command(broker), env={"POLYLOG_LOGIN": "ann:wrong"}, capture_output=True, text=True, timeout=WAIT_S, check=False)
    expect(refused.returncode == 1 and "refuses POLYLOG_LOGIN" in refused.stderr, f"a wrong login: {refused.stderr}")

    tls = ["--tls-certificate", f"{KEYS}/server.pem", "--tls-key", f"{KEYS}/server.key"]
    with remote_worker(broker, f"ann:{PASSWORD}", *tls) as (process, address):
        expect("only the user" in failure(lambda: connect(address, "guest"))[1], "a user's worker serves that user alone")
        verified = {"host": "localhost", "hostaddr": "127.0.0.1", "sslmode": "verify-full", "sslrootcert": f"{KEYS}/ca.pem"}
        connection = connect(address, **verified)
        equal(rows(connection, COUNT), [(12,)], "the count over TLS")
        (child_id,) = children(process.pid)
        # Only root may read the environment of a child.
        with contextlib.suppress(PermissionError), open(f"/proc/{child_id}/environ", "rb") as file:
            expect(b"POLYLOG_LOGIN" not in file.read(), "a child does not inherit the login")
        process.kill()
        until(lambda: not status(child_id), WAIT_S, "a child ends with its worker")
    with remote_worker(broker, "guest:guest"):
        expect(not os.path.exists(f"{Served.scratch}/polylog-sql-{process.pid}"), "a worker removes a dead worker's files")


def every_node():
    """In a cluster, most nodes do not lead the topic's partition."""
    tls = {"sql.tls_certificate": f"{KEYS}/server.pem", "sql.tls_key": f"{KEYS}/server.key"}
    with Served(tls) as broker:
        for node in broker.nodes:
            with connect(node.ready["sql"], sslmode="require") as connection:
                equal(rows(connection, COUNT), [(12,)], "the count")
        with remote_worker(broker, "guest:guest") as (_, address), connect(address) as connection:
            equal(rows(connection, COUNT), [(12,)], "the count through an administrator's worker")


def job(broker, name):
    return broker.nodes[0].operate("GET", f"sql/objects/{name}")


def jobs_of_a_worker():
    """The broker has no worker of its own, so the jobs run on the other machine."""
    with Served({"sql.enabled": "false"}) as broker, remote_worker(broker, "guest:guest") as (process, address):

        def sink_has(count):
            with connect(address, "guest") as connection:
                until(lambda: rows(connection, "SELECT count(*) FROM copied") == [(count,)], WAIT_S, lambda: job(broker, "copied"))

        with connect(address, "guest") as connection:
            connection.execute("CREATE SINK copied AS SELECT id FROM orders")
            connection.execute("CREATE SINK greedy AS SELECT length(repeat('x', id + 1500000000)) AS n FROM orders")
        until(lambda: job(broker, "greedy")["state"] == "failed", WAIT_S, lambda: job(broker, "greedy"))
        reason = job(broker, "greedy")["reason"]
        expect("memory limit of 1 GiB" in reason and "3 times" in reason, f"the reason: {reason}")
        sink_has(12)
        equal(job(broker, "copied")["restarts"], 0, "the restarts of the other job")

        broker.kill()
        until(lambda: "the jobs go on" in worker_log(broker), WAIT_S, "the worker misses the broker")
        broker.start()
        broker.operate("POST", "topics/orders/records", {"value": '{"id": 12}'})
        sink_has(13)
        with connect(address, "guest") as connection:
            connection.execute("ALTER SINK copied PAUSE")
        until(lambda: not children(process.pid), WAIT_S, "a paused job has no process")


def cases(programs, absent):
    yield case("workers", "another machine", another_machine)
    yield case("workers", "every node", every_node)
    yield case("workers", "jobs through a lack of memory and a restart of the broker", jobs_of_a_worker)
