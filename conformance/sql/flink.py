# SPDX-License-Identifier: Apache-2.0
"""Nexmark's queries give the same rows in Polylog and in Flink.

A job and its batch query share their lowering of windows, so only a second engine can find a fault there.
"""

import collections
import datetime
import decimal
import json
import re
import subprocess

import cluster
import nexmark
from case import Skip, equal, expect, until
from jobs import figure, records
from served import Served, case
from workers import job

EVENT_COUNT = 30_000
# Five minutes of events hold 30 tumbling windows, and pauses that end sessions.
EVENTS_PER_S = 100
WAIT_S = 900
TIME = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+Z?")


def parsed(body):
    return json.loads(body, parse_float=decimal.Decimal)


def comparable(row):
    """The engines spell times differently. Numbers compare by their exact values."""

    def plain(value):
        is_time = isinstance(value, str) and TIME.fullmatch(value)
        if not is_time:
            return value
        whole, _, fraction = value.removesuffix("Z").partition(".")
        return datetime.datetime.fromisoformat(f"{whole}.{fraction:0<6}")

    return tuple(sorted((name, plain(value)) for name, value in row.items()))


def multiset(rows):
    """Leaves out the closing records: Flink ends their windows when its job ends, and Polylog's job goes on."""
    return collections.Counter(comparable(row) for row in rows if nexmark.CLOSING_ID not in row.values())


def polylog_rows(broker, name):
    found = records(broker, name)
    if nexmark.QUERIES[name].is_updating:
        found = dict(found).items()
    return multiset(parsed(body) for _, body in found if body is not None)


def flink_rows(broker, name):
    rows = [parsed(body) for _, body in records(broker, f"flink_{name}")]
    if not nexmark.QUERIES[name].is_updating:
        return multiset(rows)
    added, removed = (multiset(row[side] for row in rows if row[side]) for side in ("after", "before"))
    return added - removed


def run_job(broker, connection, name, record_count):
    def is_done():
        state = job(broker, name)
        expect(state["state"] != "failed", state)
        return figure(state, "records_in") == record_count and state

    connection.execute(nexmark.polylog_job(name))
    state = until(is_done, WAIT_S, lambda: job(broker, name))
    equal((figure(state, "late_records"), figure(state, "bad_records")), (0, 0), f"the rejected records of {name}")


def same_results(place):
    cluster.needs_one_node("the number of nodes changes no result")
    with Served() as broker, broker.connect("guest") as connection:
        counts = {topic: nexmark.load(broker, connection, topic, EVENT_COUNT, EVENTS_PER_S) for topic in nexmark.PLACES}
        for name, query in nexmark.QUERIES.items():
            run_job(broker, connection, name, sum(counts[topic] for topic in query.topics))
        command = nexmark.flink_command(place, broker, nexmark.QUERIES, ends=True)
        # The jobs are short, so optimised code would not repay its compilation.
        command.insert(1, "-XX:TieredStopAtLevel=1")
        done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=False)
        causes = [line for line in done.stderr.splitlines() if "Exception" in line and not line.startswith("\t")]
        expect(done.returncode == 0, lambda: f"Flink ends with {done.returncode}: {causes[-5:]}\n{done.stderr[-1500:]}")
        differences = []
        for name in nexmark.QUERIES:
            ours, theirs = polylog_rows(broker, name), flink_rows(broker, name)
            print(f"nexmark {name}: {ours.total()} rows in Polylog, {theirs.total()} in Flink")
            expect(theirs, f"{name} has results")
            for engine, more in [("Polylog", ours - theirs), ("Flink", theirs - ours)]:
                if more:
                    differences.append(f"{name}: only {engine} has {more.total()} rows, such as {dict(next(iter(more)))}")
        expect(not differences, "\n".join(differences))


def cases(programs, absent):
    def run():
        if "flink" not in programs:
            raise Skip(absent.get("flink", "it is not installed"))
        same_results(programs["flink"])

    yield case("flink", "Nexmark's queries give the same rows", run, client="flink", version="2.2.1")
