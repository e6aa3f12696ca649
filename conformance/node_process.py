# SPDX-License-Identifier: Apache-2.0
"""One `polylog serve` process, which can start again on its earlier ports."""

import json
import os
import select
import socket
import subprocess
import time
import urllib.request

from case import expect

READY_S_MAX = 60
DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


class Node:
    def __init__(self, command, data_dir, log_path, environment=None):
        self.command, self.data_dir, self.log_path = command, data_dir, log_path
        self.environment = environment or {}
        # This node's own settings, which those of a launch override.
        self.settings = {}
        self.process = self.pipe = None
        # The ready line of the last start.
        self.ready = None
        self.reservations = []

    def reserved_address(self):
        """A new address that stays free while the node is down, until `release_ports`.

        Linux gives a bound port to no other listener on port 0, and to no outgoing connection. The node can still bind
        the port, because both sockets set SO_REUSEADDR and this one never listens.
        """
        reservation = socket.socket()
        self.reservations.append(reservation)
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        return "{}:{}".format(*reservation.getsockname())

    def release_ports(self):
        while self.reservations:
            self.reservations.pop().close()

    def launch(self, settings):
        settings = {**self.settings, **settings}
        read_end, write_end = os.pipe()
        environment = {key: value for key, value in os.environ.items() if not key.startswith(("POLYLOG_", "AWS_"))}
        # Beside a fixed HTTP port, every node would otherwise want the usual port of SQL.
        for name, value in {"sql.bind": "127.0.0.1:0", **settings}.items():
            environment["POLYLOG_" + name.upper().replace(".", "_")] = str(value)
        environment.update(self.environment)
        command = [*self.command, "--data-dir", self.data_dir, "--ready-json", str(write_end)]
        for door in ("kafka", "amqp", "mqtt", "rocketmq", "web", "http"):
            address = self.served_at(door) if self.ready else settings.get(f"{door}.bind")
            command += [f"--{door}", address or self.reserved_address()]
        with open(self.log_path, "ab") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, pass_fds=[write_end], env=environment
            )
        os.close(write_end)
        self.pipe = os.fdopen(read_end, "rb", buffering=0)

    def await_ready(self):
        line, end = b"", time.monotonic() + READY_S_MAX
        with self.pipe:
            while not line.endswith(b"\n"):
                left = end - time.monotonic()
                expect(left > 0, lambda: f"the broker is not ready within {READY_S_MAX} s:\n{self.log()}")
                if select.select([self.pipe], [], [], left)[0]:
                    piece = self.pipe.read(4096)
                    expect(piece, lambda: f"the broker ended before it was ready:\n{self.log()}")
                    line += piece
        self.ready = json.loads(line)

    def served_at(self, door):
        told = self.ready[door]
        return told if door == "http" else told[0]["address"]

    def operate(self, method, path, body=None):
        """Sends a request to /v1 as the owner of the data directory, and returns the answer."""
        with open(os.path.join(self.data_dir, "operator.token"), encoding="ascii") as file:
            headers = {"Content-Type": "application/json", "Authorization": f"Bearer {file.read().split()[1]}"}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://{self.served_at('http')}/v1/{path}", data, headers, method=method)
        with DIRECT.open(request, timeout=READY_S_MAX) as response:
            return json.loads(response.read() or "null")

    def log(self):
        with open(self.log_path, encoding="utf-8", errors="replace") as log:
            return log.read()[-8000:]
