# SPDX-License-Identifier: Apache-2.0
"""Nexmark's queries give the same rows in Polylog, in DuckDB and in Flink.

A job and its batch query share their lowering of windows, so only a second engine can find a fault there.
"""

import collections
import datetime
import decimal
import json
import os
import re
import subprocess

import duckdb

import cluster
import nexmark
from case import Skip, equal, expect, until
from jobs import figure, records
from served import Served, case, rows
from workers import job

# Five minutes of events hold 30 tumbling windows, and pauses that end sessions.
DURATION_S = 300
WAIT_S = 900
# For a top-1, Flink writes each key's new row, and no deletion of the old row.
UPSERT_KEYS = {"q9": ["id"], "q18": ["auction", "bidder"]}
WINDOW = re.compile(r"TABLE\(\w+\(TABLE (\w+), DESCRIPTOR\(date_time\), (?:INTERVAL '(\d+)' SECOND, )?INTERVAL '(\d+)' SECOND\)\)")
TIME = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+Z?")


def parsed(body):
    return json.loads(body, parse_float=decimal.Decimal)


def comparable(row):
    """The engines spell times differently. Numbers compare by their exact values."""

    def plain(value):
        if isinstance(value, float):
            return decimal.Decimal(repr(value))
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
    if name in UPSERT_KEYS:
        return multiset({tuple(row["after"][column] for column in UPSERT_KEYS[name]): row["after"] for row in rows}.values())
    added, removed = (multiset(row[side] for row in rows if row[side]) for side in ("after", "before"))
    return added - removed


def duckdb_rows(database, name):
    """DuckDB has no windows, so each row is joined with the windows that hold it."""

    def windows(call):
        table, slide, size = call[1], int(call[2] or call[3]), int(call[3])
        start = f"time_bucket(INTERVAL {slide} SECOND, date_time) - to_seconds(age)"
        bounds = f"window_start + INTERVAL {size} SECOND AS window_end, window_end - INTERVAL 1 MILLISECOND AS window_time"
        return f"(SELECT *, {start} AS window_start, {bounds} FROM {table}, range(0, {size}, {slide}) ages(age))"

    query = nexmark.QUERIES[name]
    found = database.sql(WINDOW.sub(windows, query.duckdb or query.text))
    return multiset(dict(zip(found.columns, row)) for row in found.fetchall())


def in_duckdb(broker, names):
    database = duckdb.connect()
    database.execute("CREATE MACRO DATE_FORMAT(t, f) AS strftime(t, replace(replace(f, 'yyyy-MM-dd', '%Y-%m-%d'), 'HH:mm', '%H:%M'))")
    database.execute("CREATE MACRO SPLIT_INDEX(s, separator, n) AS string_split(s, separator)[n + 1]")
    tables = {topic: f"{columns}, date_time {{time}}, extra {{text}}" for topic, columns in nexmark.COLUMNS.items()}
    for topic, columns in {**tables, "side": "id BIGINT, label {text}"}.items():
        path = os.path.join(broker.scratch, f"nexmark-{topic}.json")
        with open(path, "wb") as file:
            file.writelines(body + b"\n" for _, body in records(broker, topic))
        database.execute(f"CREATE TABLE {topic} ({columns.format(text='TEXT', time='TIMESTAMP')}); COPY {topic} FROM '{path}'")
    return {name: duckdb_rows(database, name) for name in names}


def in_flink(place, broker, names):
    command = nexmark.flink_command(place, broker, names, ends=True)
    # The jobs are short, so optimised code would not repay its compilation.
    command.insert(1, "-XX:TieredStopAtLevel=1")
    done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=False)
    causes = [line for line in done.stderr.splitlines() if "Exception" in line and not line.startswith("\t")]
    expect(done.returncode == 0, lambda: f"Flink ends with {done.returncode}: {causes[-5:]}\n{done.stderr[-1500:]}")
    return {name: flink_rows(broker, name) for name in names}


def await_job(broker, name, record_count):
    def is_done():
        state = job(broker, name)
        expect(state["state"] != "failed", state)
        return figure(state, "records_in") == record_count and state

    state = until(is_done, WAIT_S, lambda: job(broker, name))
    equal((figure(state, "late_records"), figure(state, "bad_records")), (0, 0), f"the rejected records of {name}")


def same_results(engine, results, event_count):
    cluster.needs_one_node("the number of nodes changes no result")
    with Served() as broker, broker.connect("guest") as connection:
        counts = {topic: nexmark.load(broker, connection, topic, event_count, event_count // DURATION_S) for topic in nexmark.PLACES}
        for name in nexmark.QUERIES:
            connection.execute(nexmark.polylog_job(name))
        for name, query in nexmark.QUERIES.items():
            await_job(broker, name, sum(counts[topic] for topic in query.topics) + nexmark.LABEL_COUNT * (name == "q13"))
        differences = []
        for name, theirs in results(broker, [name for name in nexmark.QUERIES if name not in nexmark.BY_CLOCK]).items():
            ours = polylog_rows(broker, name)
            print(f"nexmark {name}: {ours.total()} rows in Polylog, {theirs.total()} in {engine}")
            expect(theirs, f"{name} has results")
            for owner, more in [("Polylog", ours - theirs), (engine, theirs - ours)]:
                if more:
                    differences.append(f"{name}: only {owner} has {more.total()} rows, such as {dict(next(iter(more)))}")
        expect(not differences, "\n".join(differences))
        until(lambda: rows(connection, "SELECT sum(bids) FROM q12") == [(counts["bid"],)], WAIT_S, "q12 counts each bid once")


def cases(programs, absent):
    def beside_flink():
        if "flink" not in programs:
            raise Skip(absent.get("flink", Skip.BY_DESIGN))
        same_results("Flink", lambda broker, names: in_flink(programs["flink"], broker, names), 30_000)

    name = "Nexmark's queries give the same rows"
    yield case("duckdb", name, lambda: same_results("DuckDB", in_duckdb, 6000), client="duckdb", version=duckdb.__version__)
    yield case("flink", name, beside_flink, client="flink", version="2.2.1")
