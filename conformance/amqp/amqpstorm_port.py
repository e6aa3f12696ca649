# SPDX-License-Identifier: Apache-2.0
"""A pytest plugin that makes amqpstorm's own tests default to the port in $AMQP_PORT."""

import functools
import os

from amqpstorm import Connection

inner = Connection.__init__


@functools.wraps(inner)
def with_port(self, hostname, username, password, port=int(os.environ["AMQP_PORT"]), **settings):
    inner(self, hostname, username, password, port, **settings)


Connection.__init__ = with_port
