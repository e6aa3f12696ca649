# SPDX-License-Identifier: Apache-2.0
"""The registry of features, in the order of the page's rows."""

from dataclasses import dataclass
from typing import Callable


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


@dataclass
class Fixture:
    """The context of a case."""

    broker: object
    client: object
    # A unique topic name.
    topic: str
    # A raw-wire connection.
    wire: object


ALL = []


def feature(title, name=None, own_broker=False):
    def keep(run):
        ALL.append(Feature(name or run.__name__, title, run, own_broker))
        return run

    return keep
