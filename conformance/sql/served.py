# SPDX-License-Identifier: Apache-2.0
"""A broker with its SQL worker, and the ways of the cases to both.

Owns: the topic `orders`, and the user `ann`, who may only read topics that start with `orders`.
"""

import functools
import json
import os
import socket

import confluent_kafka
import psycopg

from broker import Broker
from case import Case, Skip, equal, until

WAIT_S = 90
KEYS = os.path.normpath(os.path.join(os.path.abspath(__file__), "../../../crates/polylog/tests/it/testdata/tls"))
PASSWORD = "a long enough password"
# 2026-01-01T00:00:00Z. The orders follow every 30 s.
FIRST_MS = 1_767_225_600_000
ORDERS = [{"id": n, "city": ["Bern", "Oslo", "Rome"][n % 3], "amount": n + 0.5, "paid": n % 2 == 0} for n in range(12)]
ENDLESS = "SELECT max(value % 7) FROM generate_series(1, 1000000000000)"


def program():
    path = f"{Broker.program}-sql"
    if not os.path.exists(path):
        raise Skip("polylog-sql is not built: cargo xtask sql")
    return path


class Served(Broker):
    def __init__(self, settings=None):
        super().__init__({"sql.program": program(), **(settings or {})})
        self.operate("PUT", "topics/orders", {"settings": {"retention.ms": "-1"}})
        self.operate("PUT", "topics/salaries", {})
        self.add_user("ann", read="orders")
        producer = self.producer()
        for number, order in enumerate(ORDERS):
            producer.produce("orders", json.dumps(order), f"k{number}", 0, timestamp=FIRST_MS + 30_000 * number)
        producer.produce("salaries", '{"secret_column": 1}')
        equal(producer.flush(WAIT_S), 0, "the unsent records")
        for node in self.nodes:
            if node.ready["sql"]:
                await_port(node.ready["sql"])

    def add_user(self, name, read):
        self.operate("PUT", f"users/{name}", {"password": PASSWORD})
        self.operate("POST", "rules", {"user": name, "effect": "allow", "action": "read", "resource": "topic", "prefix": read})

    def producer(self, **options):
        login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": "guest", "sasl.password": "guest"}
        return confluent_kafka.Producer({"bootstrap.servers": self.address, "log_level": 0, **login, **options})

    @property
    def sql_address(self):
        return self.nodes[0].ready["sql"]

    def connect(self, user="ann", **options):
        return connect(self.sql_address, user, **options)

    @property
    def worker_id(self):
        """The process id of the first node's worker."""
        (only,) = children(self.processes[0].pid)
        return only

    def sessions_and_jobs(self):
        """Their process ids, on all nodes. A job of a cluster goes to whichever worker has reported first."""
        return [child_id for node in self.processes for worker_id in children(node.pid) for child_id in children(worker_id)]


def connect(address, user="ann", **options):
    """Connects with psycopg's defaults, except that each statement commits."""
    host, port = address.rsplit(":", 1)
    usual = {"host": host, "port": port, "password": "guest" if user == "guest" else PASSWORD, "autocommit": True}
    return psycopg.connect(user=user, **{**usual, **options})


def dial(address, **options):
    host, port = address.rsplit(":", 1)
    return socket.create_connection((host, int(port)), WAIT_S, **options)


def await_port(address):
    def is_open():
        try:
            dial(address).close()
            return True
        except ConnectionRefusedError:
            return False

    until(is_open, WAIT_S, f"a worker listens on {address}")


def rows(connection, statement, parameters=None, **options):
    return connection.execute(statement, parameters, **options).fetchall()


def failure(call):
    """The SQLSTATE and the message with which `call` fails. A refused connection has no SQLSTATE in psycopg."""
    try:
        answer = call()
    except psycopg.Error as error:
        return error.sqlstate, str(error)
    raise AssertionError(f"no error, but {answer!r:.200}")


def status(process_id):
    """The fields of /proc/ID/stat from the state on, or None after the process's end."""
    try:
        with open(f"/proc/{process_id}/stat", encoding="utf-8", errors="replace") as file:
            fields = file.read().rsplit(")", 1)[1].split()
    except (FileNotFoundError, ProcessLookupError):
        return None
    return None if fields[0] == "Z" else fields


def children(parent_id):
    processes = ((int(name), status(name)) for name in os.listdir("/proc") if name.isdigit())
    return [process_id for process_id, fields in processes if fields and int(fields[1]) == parent_id]


@functools.cache
def shared():
    """A broker with default settings, for the cases that leave it as it was."""
    return Served()


def stop_shared():
    if shared.cache_info().currsize:
        shared().stop()


def case(group, name, run, client="psycopg", version=psycopg.__version__):
    return Case(f"sql/{group}/{name}", client, version, name, run, retries=False)
