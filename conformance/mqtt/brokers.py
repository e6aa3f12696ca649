# SPDX-License-Identifier: Apache-2.0
"""Starts Polylog or Mosquitto with TCP, TLS and WebSocket listeners. Both admit anonymous clients and guest:guest."""

import os
import pwd
import shutil
import subprocess
import tempfile

from broker import Broker, Served
from case import Skip, until
from node_process import READY_S_MAX
from ports import free_port

KEYS = os.path.normpath(os.path.join(os.path.abspath(__file__), "../../../crates/polylog/tests/it/testdata/tls"))
CA = os.path.join(KEYS, "ca.pem")


def written(text):
    with tempfile.NamedTemporaryFile("w", dir=Served.scratch, delete=False) as file:
        file.write(text)
    return file.name


class Polylog(Broker):
    protocol = "mqtt"

    def __init__(self):
        listeners = "".join(f'[[mqtt.listener]]\nname = "{name}"\nbind = "127.0.0.1:0"\n' for name in ("plain", "tls"))
        keys = f'tls_certificate = "{KEYS}/server.pem"\ntls_key = "{KEYS}/server.key"\n'
        super().__init__(arguments=["--config", written(listeners + keys)])

    def port(self, transport="tcp"):
        return int(self.ready["mqtt"][transport == "tls"]["address"].rsplit(":", 1)[1])


class Mosquitto(Served):
    """Runs with `persistence true` and otherwise default settings."""

    brand = "Mosquitto"

    def __init__(self):
        super().__init__()
        self.program = shutil.which("mosquitto", path=os.environ["PATH"] + ":/usr/sbin")
        if not self.program:
            raise Skip("mosquitto is not installed (apt-get install mosquitto)")
        os.makedirs(self.data_dir)
        self.passwords = written("guest:guest\n")
        subprocess.run(["mosquitto_passwd", "-U", self.passwords], check=True)
        self.start()

    def restart(self, more):
        """Stops cleanly, and starts with `more` lines of configuration."""
        self.process.terminate()
        self.process.wait(self.stop_s_max)
        self.start(more)

    def start(self, more="", keeps_ports=False):
        if not (keeps_ports and self.process):
            self.ports = {transport: free_port() for transport in ("tcp", "ws", "tls")}
        lines = [
            f"user {pwd.getpwuid(os.getuid()).pw_name}",
            f"allow_anonymous true\npassword_file {self.passwords}",
            f"persistence true\npersistence_location {self.data_dir}/",
            f"listener {self.ports['tcp']} 127.0.0.1",
            f"listener {self.ports['ws']} 127.0.0.1\nprotocol websockets\nsocket_domain ipv4",
            f"listener {self.ports['tls']} 127.0.0.1\ncertfile {KEYS}/server.pem\nkeyfile {KEYS}/server.key",
            f"{more}\n",
        ]
        with open(self.log_path, "wb") as log:
            self.process = subprocess.Popen([self.program, "-c", written("\n".join(lines))], stdout=log, stderr=log)
        until(lambda: " running" in self.log(), READY_S_MAX, self.log)

    def port(self, transport="tcp"):
        return self.ports[transport]
