# SPDX-License-Identifier: Apache-2.0
"""The brokers under test: Polylog, RabbitMQ (managed by bench/peers/rabbitmq.sh), and an external broker.

A case must pass against RabbitMQ before its result on Polylog means anything.
"""

import json
import os
import select
import signal
import subprocess

from broker import Broker, Served
from case import expect

READY_S_MAX = 180
SCRIPT = os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "..", "bench", "peers", "rabbitmq.sh")


class Polylog(Broker):
    protocol = "amqp"


class RabbitMq(Served):
    brand = "RabbitMQ"
    stop_s_max = 60

    def __init__(self, settings=None, data_dir=None):
        super().__init__(settings, data_dir)
        self.ready = None
        self.start()

    def start(self):
        """Starts the broker, reusing the previous port after a restart."""
        port = str(self.host_port[1] if self.ready else 0)
        command = [SCRIPT, "--port", port, "--data", self.data_dir, "--plugins", "rabbitmq_consistent_hash_exchange"]
        if "management" in self.settings:
            command += ["--management", str(self.settings["management"])]
        if "max_message_size" in self.settings:
            command += ["--setting", f"max_message_size={self.settings['max_message_size']}"]
        with open(self.log_path, "ab") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=log)
        expect(select.select([self.process.stdout], [], [], READY_S_MAX)[0], f"RabbitMQ is not ready within {READY_S_MAX} s")
        line = self.process.stdout.readline()
        expect(line, lambda: f"RabbitMQ did not start:\n{self.log()}")
        self.ready = json.loads(line)

    @property
    def host_port(self):
        host, port = self.ready["amqp"].rsplit(":", 1)
        return host, int(port)

    @property
    def http_address(self):
        return f"127.0.0.1:{self.settings['management']}"

    def kill(self):
        """Kills the Erlang VM. The wrapper script then exits."""
        os.kill(self.ready["pid"], signal.SIGKILL)
        self.process.wait(self.stop_s_max)


class Elsewhere:
    """An externally managed broker, which the cases never kill."""

    brand = "a broker"

    def __init__(self, address):
        self.address = address
        host, port = address.rsplit(":", 1)
        self.host_port = host, int(port)

    def demoted(self):
        return self

    def alive(self):
        return True

    def log(self):
        return "it is somebody else's"

    def stop(self):
        pass
