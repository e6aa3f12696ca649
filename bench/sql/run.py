# SPDX-License-Identifier: Apache-2.0
"""`cargo xtask bench sql`: measures the goals of SQL, tables and validation. docs/benchmarks/sql.md has the method.

Owns: the rows and their order, the table, and the results file.
A missed goal is a figure, so the program still ends with 0. A row that cannot measure ends the program with 1.
"""

import argparse
import functools
import json
import os
import platform
import shutil
import subprocess
import sys
import time
import traceback

ROOT = os.path.normpath(os.path.join(os.path.abspath(__file__), "../../.."))
sys.path[1:1] = [os.path.join(ROOT, "conformance"), os.path.join(ROOT, "conformance", "sql")]

import continuous
import nexmark
import scans
import validation
from broker import Broker, Served
from trial import Trial

# Each group of rows gets a new broker. `parquet` follows the rows that must read the same topic from the log.
GROUPS = [
    {name: functools.partial(continuous.nexmark_query, name) for name in nexmark.QUERIES},
    {"latency": continuous.latency, "restart": continuous.restart},
    {"table": continuous.table, "spill": continuous.spill},
    {"json": scans.json_aggregate, "publish": scans.publish_beside_query, "export": scans.export, "parquet": scans.parquet_aggregate},
    {"offsets": scans.offsets},
    {"validation": validation.validation},
]


def read_arguments():
    arguments = argparse.ArgumentParser(description=__doc__)
    arguments.add_argument("--polylog", required=True, help="the broker, with polylog-sql beside it")
    arguments.add_argument("--flink", help="the folder of the client `flink` of conformance/sql")
    arguments.add_argument("--scratch", default=os.path.join(ROOT, "target", "bench-sql"), help="a folder for the data")
    arguments.add_argument("--quick", action="store_true", help="smaller topics and shorter phases")
    arguments.add_argument("--only", action="append", choices=[name for group in GROUPS for name in group], help="repeatable")
    arguments.add_argument("--percent", type=float, default=100, help="scales the topics, to try the program; records nothing")
    return arguments.parse_args()


def machine(bench):
    """The first line of a results file, as `rig::report::results::Machine` has it."""
    commit = subprocess.run(["git", "-C", ROOT, "rev-parse", "--short", "HEAD"], capture_output=True, text=True, check=False).stdout.strip()
    with open("/proc/cpuinfo", encoding="utf-8") as file:
        model = next((line.split(":", 1)[1].strip() for line in file if line.startswith("model name")), platform.machine())
    memory_gib = round(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30)
    return {
        "kind": "machine",
        "bench": bench,
        "unix_s": int(time.time()),
        "date": time.strftime("%Y-%m-%d", time.gmtime()),
        "commit": commit,
        "machine": f"{len(os.sched_getaffinity(0))} cores ({model}), {memory_gib} GiB, Linux {platform.release()}",
        "load": " ".join(f"{load:.2f}" for load in os.getloadavg()),
    }


def table_row(line):
    if line["kind"] == "skipped":
        return f"| {line['what']} | not measured, because {line['because']} | | | |"
    value, unit = line["value"], line["unit"]
    goal, met = "", ""
    for bound, sign, is_met in [("max", "<=", lambda: value <= line["max"]), ("min", ">=", lambda: value >= line["min"])]:
        if bound in line:
            goal, met = f"{sign} {line[bound]:,} {unit}".rstrip(), "yes" if is_met() else "**no**"
    digits = 0 if abs(value) >= 100 else 1 if abs(value) >= 10 else 2
    return f"| {line['group']} | {line['what']} | {f'{value:,.{digits}f} {unit}'.rstrip()} | {goal} | {met} |"


def main():
    given = read_arguments()
    first = machine("sql-quick" if given.quick else "sql")
    scratch = os.path.join(os.path.abspath(given.scratch), f"run-{os.getpid()}")
    os.makedirs(scratch)
    Broker.program, Served.scratch = os.path.abspath(given.polylog), scratch
    stamp = time.strftime("%Y-%m-%d-%H%M%S", time.gmtime(first["unix_s"]))
    path = os.path.join(ROOT, "bench", "results", f"sql-{stamp}-{first['commit']}{'-quick' if given.quick else ''}.jsonl")
    lines, failed = [], []
    with open(path if given.percent == 100 else os.devnull, "w", encoding="utf-8") as results:

        def record(line):
            lines.append(line)
            print(json.dumps(line), file=results, flush=True)
            print(f"    {table_row(line)}", flush=True)

        print(json.dumps(first), file=results, flush=True)
        for group in GROUPS:
            rows = {name: row for name, row in group.items() if not given.only or name in given.only}
            if not rows:
                continue
            with Trial(given, record) as trial:
                for name, row in rows.items():
                    print(f"{name}, after {time.time() - first['unix_s']:.0f} s", flush=True)
                    try:
                        row(trial)
                    except Exception as error:  # noqa: BLE001  One broken row must not cost the others.
                        traceback.print_exc()
                        failed.append(name)
                        trial.skipped(name, f"the row failed: {str(error)[:200]!r}")
    print("\nRun `{bench}` of {date} at commit `{commit}` on {machine}; initial load average {load}.\n".format(**first))
    print("| case | figure | value | goal | met |\n|---|---|---|---|---|", *map(table_row, lines), sep="\n")
    print(f"\n{time.time() - first['unix_s']:.0f} s" + (f"; the results are in {os.path.relpath(path)}" if given.percent == 100 else ""))
    if failed:
        sys.exit(f"failed: {', '.join(failed)}; the logs are in {scratch}")
    shutil.rmtree(scratch)


if __name__ == "__main__":
    main()
