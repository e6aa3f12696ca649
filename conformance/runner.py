# SPDX-License-Identifier: Apache-2.0
"""The command line of a suite that has no original broker to compare with. `cargo xtask conformance` calls it."""

import argparse
import os

from broker import Broker, Served
from case import run_all


def read_arguments(description):
    arguments = argparse.ArgumentParser(description=description)
    for name in ("--polylog", "--results", "--scratch"):
        arguments.add_argument(name, required=True)
    arguments.add_argument("--with", dest="paths", action="append", default=[], help="client=program")
    arguments.add_argument("--without", dest="absent", action="append", default=[], help="client=reason")
    arguments.add_argument("--only", default="", help="parts of the names of the cases to run, separated by commas")
    arguments.add_argument("--quick", action="store_true", help="only what fits into a run of all tests")
    arguments.add_argument("--rounds", type=int, help="the number of kills in a case that kills")
    arguments.add_argument("--list", action="store_true")
    return arguments.parse_args()


def run_or_list(cases, given):
    """Runs the cases one after another."""
    if given.list:
        print(*(case.name for case in cases), sep="\n")
        return
    os.makedirs(given.scratch, exist_ok=True)
    Broker.program, Served.scratch = given.polylog, given.scratch
    run_all(cases, given.results, lanes_max=1)
