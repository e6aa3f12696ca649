# SPDX-License-Identifier: Apache-2.0
"""The conformance suite of the example protocol. Its client is a plain socket."""

import os
import socket
import sys

sys.path.insert(0, os.path.dirname(os.path.dirname(os.path.abspath(__file__))))

from broker import Broker
from case import Case, equal, selected
from runner import read_arguments, run_or_list


class LineBroker(Broker):
    protocol = "line"

    def call(self, request):
        """Sends one signed request on a new connection and returns the first answer."""
        with socket.create_connection(self.host_port, timeout=60) as connection, connection.makefile() as answers:
            connection.sendall(f"AS guest guest {request}\n".encode())
            return answers.readline().rstrip()


def survives_a_kill():
    with LineBroker({"line.bind": "127.0.0.1:0"}) as broker:
        equal(broker.call("NEW demo"), "1 OK", "NEW")
        equal(broker.call("PUB demo it works"), "1 OK 0", "PUB")
        broker.kill()
        broker.start()
        equal(broker.call("SUB demo 0"), "1 MSG 0 it works", "SUB")


CASES = [Case("an acknowledged message survives a kill", "", "", "durability", survives_a_kill)]


if __name__ == "__main__":
    given = read_arguments(__doc__)
    run_or_list(selected(CASES, given.only), given)
