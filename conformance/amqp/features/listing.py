# SPDX-License-Identifier: Apache-2.0
"""The registry of features, in the order of the page's rows, and the context of a case."""

from dataclasses import dataclass
from typing import Callable

from case import Refused, expect


@dataclass(frozen=True)
class Feature:
    # Part of the case's name.
    name: str
    # The row's title on the page.
    title: str
    # Called with a `Fixture`.
    run: Callable
    # The case kills its broker, so it needs a private one.
    own_broker: bool = False
    # Slow cases are left out of the quick run.
    long: bool = False


class Fixture:
    """A case's context: a connected client, a source of more clients, and a unique name for queues and exchanges."""

    def __init__(self, broker, fresh, name):
        self.broker = broker
        self.fresh = fresh
        self.name = name
        self.client = fresh()
        self.client.connect()

    def channel(self, mode=""):
        return self.client.channel(mode)

    def other(self):
        """Opens another connection from a separate driver process."""
        return self.fresh().connect()


ALL = []


def feature(title, own_broker=False, long=False):
    def keep(run):
        ALL.append(Feature(run.__name__, title, run, own_broker, long))
        return run

    return keep


def refused(code, text, call, what):
    """Asserts that `call` fails with this code and a text that contains `text`."""
    try:
        answer = call()
    except Refused as refusal:
        expect(refusal.code == code and text in str(refusal), lambda: f"{what} is refused with {refusal}, and not with {code} {text}")
        return
    raise AssertionError(f"{what} is not refused with {code}: {answer!r}")
