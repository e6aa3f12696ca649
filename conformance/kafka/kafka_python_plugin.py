# SPDX-License-Identifier: Apache-2.0
"""A pytest plugin that runs kafka-python's integration tests from its source distribution.

The tests find the broker through KAFKA_URI. The plugin stubs the broker-launching module that the distribution omits.
It also keeps Python's own `test` package from shadowing the tests.
"""

import os
import sys
import types

TESTS = os.environ["TESTS"]


class ExternalService:
    def __init__(self, host, port):
        self.host = host
        self.port = port

    def open(self):
        """The external broker is already running."""

    def stop(self):
        """The external broker keeps running."""


class SpawnedService:
    """Fails a test that tries to launch its own broker."""

    def __init__(self, *_arguments, **_named):
        raise RuntimeError("there is no broker to be started here")


package = types.ModuleType("test")
package.__path__ = [os.path.join(TESTS, "test")]
sys.modules["test"] = package
service = types.ModuleType("test.service")
service.ExternalService = ExternalService
service.SpawnedService = SpawnedService
sys.modules["test.service"] = service
