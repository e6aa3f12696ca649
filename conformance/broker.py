# SPDX-License-Identifier: Apache-2.0
"""Starts, kills, restarts and monitors the real `polylog` binary. Also defines the interface of any broker under test.

Owns: the nodes of a broker, their data directory, and the choice of a node for each client.
Must not know: the clients' traffic.
"""

import atexit
import itertools
import os
import shutil
import subprocess

import cluster
from case import until
from node_process import Node


class Served:
    """A broker's process and data directory. The broker runs from construction until `stop` or `kill`.

    A subclass provides `start` and `host_port`.
    """

    # The broker's name on the page.
    brand = ""
    # Folder for data directories and logs.
    scratch = None
    stop_s_max = 10
    count = itertools.count(1)

    def __init__(self, settings=None, data_dir=None):
        number = next(Served.count)
        self.settings = dict(settings or {})
        self.own_data = data_dir is None
        self.data_dir = data_dir or os.path.join(Served.scratch, f"data-{os.getpid()}-{number}")
        self.log_path = os.path.join(Served.scratch, f"broker-{os.getpid()}-{number}.log")
        self.process = None

    @property
    def address(self):
        host, port = self.host_port
        return f"{host}:{port}"

    @property
    def addresses(self):
        """The address of each node."""
        return [self.address]

    @property
    def processes(self):
        return [self.process]

    def kill(self):
        """Sends SIGKILL, which clients experience like a power cut."""
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait(self.stop_s_max)

    def demoted(self):
        """Returns the broker for the client suites. Only Polylog changes its default user."""
        return self

    def alive(self):
        return all(process.poll() is None for process in self.processes)

    def resident_bytes(self):
        """The memory of the largest node."""
        return max(map(resident_bytes, self.processes))

    def connection_count(self):
        """Sockets that the broker's processes hold."""
        return sum(map(socket_count, self.processes))

    def log(self):
        with open(self.log_path, encoding="utf-8", errors="replace") as log:
            return log.read()[-8000:]

    def stop(self):
        """Stops the broker with SIGTERM and deletes its data."""
        for process in self.processes:
            process.terminate()
        try:
            for process in self.processes:
                process.wait(self.stop_s_max)
        except subprocess.TimeoutExpired:
            self.kill()
            raise AssertionError(f"SIGTERM did not end the broker within {self.stop_s_max} s:\n{self.log()}") from None
        self.clean_up()

    def clean_up(self):
        if self.own_data:
            shutil.rmtree(self.data_dir, ignore_errors=True)

    def __enter__(self):
        return self

    def __exit__(self, kind, value, trace):
        if kind is None:
            self.stop()
        else:
            if any(process.poll() is None for process in self.processes):
                self.kill()
            self.clean_up()


class Broker(Served):
    """One node, or the three nodes of `cluster.py`. Each look at an address yields the next node."""

    brand = "Polylog"
    program = None
    stop_s_max = 60 if cluster.IS_ON else 10
    # The protocol of the clients under test. The broker serves the other protocols too.
    protocol = "kafka"

    def __init__(self, settings=None, data_dir=None, arguments=(), environment=None):
        # RabbitMQ's management port stays off unless a case needs it.
        usual = {"amqp.management_bind": "off", **(cluster.SETTINGS if cluster.IS_ON else {})}
        # Only a case that names a setting of SQL gets the worker.
        asks_for_sql = any(name.startswith("sql.") for name in settings or {})
        if not asks_for_sql and os.path.exists(f"{Broker.program}-sql"):
            usual["sql.enabled"] = "false"
        super().__init__({**usual, **(settings or {})}, data_dir)
        place = [Broker.program, "serve", *arguments], self.data_dir, self.log_path
        self.nodes = list(cluster.nodes(*place)) if cluster.IS_ON else [Node(*place, environment)]
        for node in self.nodes:
            node.settings = self.node_settings()
        self.turns = itertools.cycle(self.nodes)
        self.start()
        # A suite abandons a broker of which one node has died.
        atexit.register(self.kill)

    def node_settings(self):
        """The settings of which each node needs its own values."""
        return {}

    def start(self, settings=None):
        """Starts the broker, reusing the previous ports after a restart so that clients can reconnect."""
        self.settings.update(settings or {})
        for node in self.nodes:
            node.launch(self.settings)
        try:
            for node in self.nodes:
                node.await_ready()
            if cluster.IS_ON:
                cluster.await_balance(self.nodes)
        except BaseException:
            self.kill()
            raise

    def clean_up(self):
        super().clean_up()
        for node in self.nodes:
            node.release_ports()

    def demoted(self):
        """Takes the administrator tag from `guest`, so that every client must get by with an ordinary user's grants."""
        self.operate("PUT", "users/guest", {"tags": ["management"]})
        if self.protocol == "kafka":
            # The cases for Kafka's tools change ACLs and broker settings.
            for action in ("alter", "alter_settings"):
                self.operate("POST", "rules", {"user": "guest", "effect": "allow", "action": action, "resource": "namespace"})
        return self

    def operate(self, method, path, body):
        """Sends a request to /v1 as the owner of the data directory."""
        next(self.turns).operate(method, path, body)

    def served_at(self, door):
        return next(self.turns).served_at(door)

    def log(self):
        return "\n".join(node.log() for node in self.nodes)

    @property
    def processes(self):
        return [node.process for node in self.nodes]

    @property
    def ready(self):
        return next(self.turns).ready

    @property
    def addresses(self):
        return [node.served_at(self.protocol) for node in self.nodes]

    @property
    def host_port(self):
        host, port = self.served_at(self.protocol).rsplit(":", 1)
        return host, int(port)

    @property
    def http_address(self):
        return self.served_at("http")


def resident_bytes(process):
    with open(f"/proc/{process.pid}/status", encoding="ascii") as status:
        for line in status:
            if line.startswith("VmRSS:"):
                return int(line.split()[1]) * 1024
    raise AssertionError("the broker has no memory figure")


def socket_count(process):
    folder, count = f"/proc/{process.pid}/fd", 0
    for name in os.listdir(folder):
        try:
            count += os.readlink(os.path.join(folder, name)).startswith("socket:")
        except FileNotFoundError:
            pass  # Closed since it was listed.
    return count


def settled_memory(broker):
    """The resident size once two consecutive samples agree within 1 MiB."""
    last = [0]

    def probe():
        now = broker.resident_bytes()
        near = abs(now - last[0]) < 1 << 20
        last[0] = now
        return now if near else None

    return until(probe, 10, "the broker's memory settles")
