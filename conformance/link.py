# SPDX-License-Identifier: Apache-2.0
"""One link of a Polylog broker to another broker, steered through /v1.

Must not know: the other broker's protocol.
"""

from case import until

WAIT_S_MAX = 180


class Link:
    def __init__(self, broker, name, **definition):
        """`definition` has the fields of `PUT /v1/links/NAME`."""
        self.broker, self.path = broker, f"links/{name}"
        self.operate("PUT", "", definition)

    def operate(self, method, verb, body=None):
        return self.broker.nodes[0].operate(method, self.path + verb, body)

    def status(self):
        return self.operate("GET", "")

    def until(self, holds, what):
        """Waits for `holds`, and shows the link's status if the wait fails."""
        return until(holds, WAIT_S_MAX, lambda: f"{what}: {self.status()}")

    def await_state(self, state):
        self.until(lambda: self.status()["state"] == state, f"the link is {state}")

    def delete(self):
        self.operate("DELETE", "")

    def switch(self):
        self.operate("POST", "/switch", {})
        self.until(lambda: not self.status()["order"], "the cut-over ends")
