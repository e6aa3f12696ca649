# SPDX-License-Identifier: Apache-2.0
"""Ends a Paho client that runs its own network thread."""

import contextlib


def close(client):
    """Disconnects, and waits for the network thread."""
    client.disconnect()
    # Paho's thread erases its own handle as it ends, which can happen between the check and the join in `loop_stop`.
    with contextlib.suppress(AttributeError):
        client.loop_stop()
