# SPDX-License-Identifier: Apache-2.0
"""The conformance suite of SQL. The broker starts the `polylog-sql` that lies beside the broker's binary.

A module has `cases(programs, absent)`. Both arguments map the name of a client in `suite.json` to a text: the path of
the installed client, or the reason for its absence.
"""

import os
import sys

sys.path.insert(0, os.path.dirname(os.path.dirname(os.path.abspath(__file__))))

import catalog
import cdc
import changes
import clients
import dialect
import flink
import history
import jobs
import limits
import prompt
import queries
import rights
import served
import sources
import tables
import workers
from case import selected
from runner import read_arguments, run_or_list

MODULES = [
    catalog,
    cdc,
    changes,
    clients,
    dialect,
    flink,
    jobs,
    limits,
    prompt,
    queries,
    rights,
    sources,
    tables,
    history,
    workers,
]


def main():
    given = read_arguments(__doc__)
    jobs.rounds = given.rounds or jobs.rounds
    history.is_quick = given.quick
    catalog.is_quick = given.quick
    prompt.is_quick = given.quick
    programs, absent = (dict(pair.split("=", 1) for pair in pairs) for pairs in (given.paths, given.absent))
    cases = [case for module in MODULES for case in module.cases(programs, absent)]
    try:
        run_or_list(selected(cases, given.only), given)
    finally:
        catalog.servers.close()
        served.stop_shared()


if __name__ == "__main__":
    main()
