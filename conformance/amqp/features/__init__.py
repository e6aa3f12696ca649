# SPDX-License-Identifier: Apache-2.0
"""The features that every client is tested for. A new feature is a function in one of these files."""

# In the order of the page's rows.
from features import messages  # isort: skip
from features import publishing  # isort: skip
from features import consuming  # isort: skip
from features import routing  # isort: skip
from features import queues  # isort: skip
from features import dead_letters  # isort: skip
from features import calls  # isort: skip
from features import connections  # isort: skip
from features import power_cut  # isort: skip
from features.listing import ALL, Fixture

__all__ = [
    "ALL", "Fixture", "calls", "connections", "consuming", "dead_letters", "messages", "power_cut", "publishing", "queues", "routing",
]
