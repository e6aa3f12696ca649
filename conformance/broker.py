# SPDX-License-Identifier: Apache-2.0
"""Starts, kills, restarts and monitors the real `polylog` binary. Also defines the interface of any broker under test.

Owns: the process, its data directory, its ready line.
Must not know: the clients' traffic.
"""

import itertools
import json
import os
import select
import shutil
import signal
import subprocess
import time
import urllib.request

from case import expect, until

READY_S_MAX = 60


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

    def kill(self):
        """Sends SIGKILL, which clients experience like a power cut."""
        self.process.send_signal(signal.SIGKILL)
        self.process.wait(self.stop_s_max)

    def demoted(self):
        """Returns the broker for the client suites. Only Polylog changes its default user."""
        return self

    def alive(self):
        return self.process.poll() is None

    def resident_bytes(self):
        with open(f"/proc/{self.process.pid}/status", encoding="ascii") as status:
            for line in status:
                if line.startswith("VmRSS:"):
                    return int(line.split()[1]) * 1024
        raise AssertionError("the broker has no memory figure")

    def connection_count(self):
        """Sockets that the broker's process holds."""
        folder = f"/proc/{self.process.pid}/fd"
        count = 0
        for name in os.listdir(folder):
            try:
                count += os.readlink(os.path.join(folder, name)).startswith("socket:")
            except FileNotFoundError:
                pass  # Closed since it was listed.
        return count

    def log(self):
        with open(self.log_path, encoding="utf-8", errors="replace") as log:
            return log.read()[-8000:]

    def stop(self):
        """Stops the broker with SIGTERM and deletes its data."""
        if self.alive():
            self.process.send_signal(signal.SIGTERM)
            try:
                self.process.wait(self.stop_s_max)
            except subprocess.TimeoutExpired:
                self.kill()
                raise AssertionError(f"SIGTERM did not end the broker within {self.stop_s_max} s:\n{self.log()}") from None
        if self.own_data:
            shutil.rmtree(self.data_dir, ignore_errors=True)

    def __enter__(self):
        return self

    def __exit__(self, kind, value, trace):
        if kind is None:
            self.stop()
        else:
            if self.alive():
                self.kill()
            if self.own_data:
                shutil.rmtree(self.data_dir, ignore_errors=True)


class Broker(Served):
    brand = "Polylog"
    program = None
    # The protocol of the clients under test. The broker serves the other protocols too.
    protocol = "kafka"

    def __init__(self, settings=None, data_dir=None, arguments=()):
        # RabbitMQ's management port stays off unless a case needs it.
        super().__init__({"amqp.management_bind": "off", **(settings or {})}, data_dir)
        self.arguments = list(arguments)
        self.ready = None
        self.start()

    def start(self, settings=None):
        """Starts the broker, reusing the previous ports after a restart so that clients can reconnect."""
        self.settings.update(settings or {})
        read_end, write_end = os.pipe()
        environment = {key: value for key, value in os.environ.items() if not key.startswith("POLYLOG_")}
        for name, value in self.settings.items():
            environment["POLYLOG_" + name.upper().replace(".", "_")] = str(value)
        command = [Broker.program, "serve", "--data-dir", self.data_dir]
        for door in ("kafka", "amqp", "mqtt", "http"):
            command += [f"--{door}", self.served_at(door) if self.ready else "127.0.0.1:0"]
        command += ["--ready-json", str(write_end), *self.arguments]
        with open(self.log_path, "ab") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, pass_fds=[write_end], env=environment
            )
        os.close(write_end)
        line = b""
        end = time.monotonic() + READY_S_MAX
        with os.fdopen(read_end, "rb", buffering=0) as pipe:
            while not line.endswith(b"\n"):
                left = end - time.monotonic()
                expect(left > 0, lambda: f"the broker is not ready within {READY_S_MAX} s:\n{self.log()}")
                if select.select([pipe], [], [], left)[0]:
                    piece = pipe.read(4096)
                    expect(piece, lambda: f"the broker ended before it was ready:\n{self.log()}")
                    line += piece
        self.ready = json.loads(line)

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
        with open(os.path.join(self.data_dir, "operator.token"), encoding="ascii") as file:
            headers = {"Content-Type": "application/json", "Authorization": f"Bearer {file.read().split()[1]}"}
        request = urllib.request.Request(f"http://{self.http_address}/v1/{path}", json.dumps(body).encode(), headers, method=method)
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=READY_S_MAX).close()

    def served_at(self, door):
        told = self.ready[door]
        return told if door == "http" else told[0]["address"]

    @property
    def host_port(self):
        host, port = self.served_at(self.protocol).rsplit(":", 1)
        return host, int(port)

    @property
    def http_address(self):
        return self.served_at("http")


def settled_memory(broker):
    """The resident size once two consecutive samples agree within 1 MiB."""
    last = [0]

    def probe():
        now = broker.resident_bytes()
        near = abs(now - last[0]) < 1 << 20
        last[0] = now
        return now if near else None

    return until(probe, 10, "the broker's memory settles")
