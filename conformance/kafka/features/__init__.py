# SPDX-License-Identifier: Apache-2.0
"""The features that every client is tested for. A new feature is a function in one of these files."""

# In the order of the page's rows.
from features import defaults  # isort: skip
from features import records_kept  # isort: skip
from features import places_found  # isort: skip
from features import groups  # isort: skip
from features import transactions  # isort: skip
from features import administration  # isort: skip
from features import power_cut  # isort: skip
from features.listing import ALL, Fixture

__all__ = ["ALL", "Fixture", "administration", "defaults", "groups", "places_found", "power_cut", "records_kept", "transactions"]
