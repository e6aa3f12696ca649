# SPDX-License-Identifier: Apache-2.0
"""Ports for the programs that cannot listen on port 0 and report the result."""

import contextlib
import itertools
import random
import socket

# A process may choose several ports before any program binds one, so the choices must not overlap.
PORTS = itertools.cycle(random.sample(range(20_000, 30_000, 4), 2_500))


def free_port():
    """A free port whose neighbour `port - 2` is free too, because a RocketMQ broker listens on both.

    The port lies below the range from which the system picks. A JVM needs seconds to bind its ports, and any outgoing
    connection could meanwhile take a port of that range.
    """
    for port in itertools.islice(PORTS, 100):
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            socket.create_server(("127.0.0.1", port - 2)).close()
            return port
    raise AssertionError("no two ports are free")
