# SPDX-License-Identifier: Apache-2.0
"""The conformance suite of the example protocol. Its client is a plain socket."""

import argparse
import os
import socket
import sys

sys.path.insert(0, os.path.dirname(os.path.dirname(os.path.abspath(__file__))))

from broker import Broker, Served
from case import Case, equal, run_all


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


def main():
    arguments = argparse.ArgumentParser(description=__doc__)
    for name in ("--polylog", "--results", "--scratch"):
        arguments.add_argument(name, required=True)
    arguments.add_argument("--only", default="")
    arguments.add_argument("--list", action="store_true")
    arguments.add_argument("--quick", action="store_true", help="every case of this suite is quick")
    given = arguments.parse_args()
    cases = [case for case in CASES if given.only in case.name]
    if given.list:
        print(*(case.name for case in cases), sep="\n")
        return
    os.makedirs(given.scratch, exist_ok=True)
    Broker.program, Served.scratch = given.polylog, given.scratch
    run_all(cases, given.results, lanes_max=1)


if __name__ == "__main__":
    main()
