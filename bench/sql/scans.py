# SPDX-License-Identifier: Apache-2.0
"""The rows of queries and tables: aggregates over JSON and Parquet, the export, a few offsets, and the broker beside a query."""

import concurrent.futures
import contextlib
import functools
import math
import multiprocessing
import os
import random
import runpy
import statistics
import subprocess
import time

import confluent_kafka

from broker import Broker
from case import equal, expect, until
from tables import DEMO
from trial import WAIT_S, cpu_s, file_of, percentile

PARTITIONS = 4
READING_BYTES = 100
LARGE_RECORD_BYTES = 1000
AGGREGATE = "SELECT city, count(*), sum(amount), max(amount) FROM {} GROUP BY city ORDER BY city"
# This query decodes every field, keeps a group for each id, and sorts.
HEAVIEST = "SELECT id, min(city), avg(amount), max(note) FROM readings GROUP BY id ORDER BY 3 DESC LIMIT 10"
PUBLISHES_PER_S = 1000


def reading(chance, number, size):
    start = b'{"id":%d,"city":"city-%d","amount":%d,"note":"' % (number, chance.randrange(100), chance.randrange(100_000))
    return start + chance.randbytes(size // 2).hex().encode()[: size - len(start) - 2] + b'"}'


def fill(trial, topic, count, size):
    """Fills a topic with copies of one file of at most 50 MB, and returns the number of records."""
    copies = PARTITIONS * math.ceil(count * size / 50e6 / PARTITIONS)
    chance = random.Random(0)
    trial.create(topic, PARTITIONS)
    with file_of(reading(chance, number, size) for number in range(count // copies)) as path:
        for copy in range(copies):
            trial.produce(topic, path, copy % PARTITIONS)
    return count // copies * copies


@functools.cache
def readings(trial):
    return fill(trial, "readings", trial.amount(4_000_000, 20_000_000), READING_BYTES)


def timed(connection, statement):
    """A query's rows, and its seconds."""
    began_s = time.monotonic()
    rows = connection.execute(statement).fetchall()
    return rows, time.monotonic() - began_s


def json_aggregate(trial):
    count, rates = readings(trial), []
    trial.await_no_child("session")
    with trial.connect() as connection:
        process_id = trial.only_child("session")
        for _ in range(3):
            before_s = cpu_s(process_id)
            rows, _ = timed(connection, AGGREGATE.format("readings"))
            rates.append(count / (cpu_s(process_id) - before_s))
            equal(sum(row[1] for row in rows), count, "the counted records")
    group = f"aggregate over {count:,} JSON records of {READING_BYTES} B"
    trial.figure(group, "records for each CPU second", statistics.median(rates), min=1_000_000)


@functools.cache
def table(trial):
    """Exports `readings`. Returns the table's folder, and the CPU seconds of its job."""
    count, path = readings(trial), "topics/readings/table"
    trial.node.operate("PUT", path, {})
    process_id = trial.only_child("job")
    status = until(lambda: (found := trial.status(path)).get("records_out") == count and found, WAIT_S, lambda: trial.status(path))
    # The job merges small files after its last commit. That work belongs to the export, and would disturb a query.
    seconds = 0
    while (now_s := cpu_s(process_id)) - seconds > 0.02:
        seconds = now_s
        time.sleep(0.5)
    return status["location"].removeprefix("file://"), now_s


def export(trial):
    megabytes = readings(trial) * READING_BYTES / 1e6
    trial.figure(f"export of {megabytes:.0f} MB of JSON to Iceberg", "JSON for each CPU second", megabytes / table(trial)[1], "MB", min=25)


def parquet_aggregate(trial):
    folder, _ = table(trial)
    duckdb, ours_s, theirs_s = runpy.run_path(DEMO)["connect"](), [], []
    with trial.connect() as connection:
        plan = str(connection.execute(f"EXPLAIN {AGGREGATE.format('readings')}").fetchall())
        expect("parquet" in plan.lower(), f"the query reads Parquet: {plan}")
        for _ in range(6):
            ours, seconds = timed(connection, AGGREGATE.format("readings"))
            ours_s.append(seconds)
            theirs, seconds = timed(duckdb, AGGREGATE.format(f"iceberg_scan('{folder}')"))
            theirs_s.append(seconds)
            equal(ours, theirs, "Polylog's rows beside DuckDB's")
    # The first pair loads code and metadata.
    ours_ms, theirs_ms = (1000 * statistics.median(times_s[1:]) for times_s in (ours_s, theirs_s))
    group = f"aggregate over {readings(trial):,} rows of Parquet"
    trial.figure(group, "Polylog", ours_ms, "ms")
    trial.figure(group, "DuckDB", theirs_ms, "ms")
    trial.figure(group, "Polylog's time, to DuckDB's", ours_ms / theirs_ms, "times", max=2)


def evict(folder):
    """Drops a folder's files from the page cache."""
    os.sync()
    for parent, _, names in os.walk(folder):
        for name in names:
            # The broker deletes files meanwhile, and a socket cannot be opened.
            with contextlib.suppress(OSError), open(os.path.join(parent, name), "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def offsets(trial):
    count = fill(trial, "large", trial.amount(1_000_000, 10_000_000), LARGE_RECORD_BYTES)
    chance, times_ms = random.Random(0), []
    evict(trial.node.data_dir)
    with trial.connect() as connection:
        for _ in range(20):
            partition, first = chance.randrange(PARTITIONS), chance.randrange(count // PARTITIONS - 100)
            rows, seconds = timed(connection, f"SELECT * FROM large WHERE _partition = {partition} AND _offset BETWEEN {first} AND {first + 99}")
            equal(len(rows), 100, "the number of rows")
            times_ms.append(seconds * 1000)
    group = f"100 offsets of a {count * LARGE_RECORD_BYTES / 1e9:.3g} GB topic{' (the goal names 10 GB)' if count < 10_000_000 else ''}"
    trial.figure(group, "median of 20 queries", statistics.median(times_ms), "ms", max=100)
    trial.figure(group, "slowest, with the session's first query", max(times_ms), "ms")


def publish_waits_ms(address, seconds):
    """The times from each record's scheduled send to its acknowledgement."""
    producer, waits_ms = confluent_kafka.Producer({"bootstrap.servers": address, "linger.ms": 0, "socket.nagle.disable": True}), []
    producer.produce("probe", b"connects")
    producer.flush(WAIT_S)

    def note(due_s, error, _):
        expect(not error, error)
        waits_ms.append((time.monotonic() - due_s) * 1000)

    began_s = time.monotonic()
    for number in range(seconds * PUBLISHES_PER_S):
        due_s = began_s + number / PUBLISHES_PER_S
        while (left_s := due_s - time.monotonic()) > 0:
            # `poll` rounds its wait down to milliseconds, and would spin.
            producer.poll(max(left_s, 0.0011))
        producer.produce("probe", b"x" * READING_BYTES, on_delivery=functools.partial(note, due_s))
    equal(producer.flush(WAIT_S), 0, "the unsent records")
    return waits_ms


def query_until(trial, connection, probe):
    """Repeats the heaviest query until `probe` is done. Returns the records that the queries read each second."""
    times_s = []
    while not probe.done():
        times_s.append(timed(connection, HEAVIEST)[1])
    return readings(trial) / statistics.mean(times_s)


def consume_until(trial, records_per_s, probe):
    """A plain consumer reads the same topic at this rate: a full pipe holds the consumer back. Returns the rate reached."""
    began_s, count = time.monotonic(), 0
    while not probe.done():
        command = [Broker.program, "consume", "readings", "--format", ".", "--server", trial.broker.address]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as consumer:
            while not probe.done() and (dots := consumer.stdout.read1(1 << 14)):
                count += len(dots)
                time.sleep(max(0, began_s + count / records_per_s - time.monotonic()))
            consumer.kill()
    expect(count, "the consumer reads records")
    return count / (time.monotonic() - began_s)


def publish_beside_query(trial):
    readings(trial)
    trial.create("probe")
    seconds, beside_query, beside_consumer, rates = 2 if trial.is_quick else 15, [], [], []
    os.sync()
    # The publisher has a process of its own, so that it never waits for this interpreter.
    with concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool, trial.connect() as connection:
        pool.submit(publish_waits_ms, trial.broker.address, 0).result()
        for _ in range(3):
            probe = pool.submit(publish_waits_ms, trial.broker.address, seconds)
            query_rate = query_until(trial, connection, probe)
            beside_query.append(percentile(probe.result(), 0.99))
            probe = pool.submit(publish_waits_ms, trial.broker.address, seconds)
            rates.append((query_rate, consume_until(trial, query_rate, probe)))
            beside_consumer.append(percentile(probe.result(), 0.99))
    query_ms, consumer_ms = statistics.median(beside_query), statistics.median(beside_consumer)
    query_rate, consumer_rate = (statistics.median(side) / 1e6 for side in zip(*rates))
    group = f"publish p99 at {PUBLISHES_PER_S:,} records a second"
    trial.figure(group, f"beside the heaviest query, which reads {query_rate:.2f} million records a second", query_ms, "ms")
    trial.figure(group, f"beside a plain consumer of {consumer_rate:.2f} million records a second", consumer_ms, "ms")
    trial.figure(group, "beside the query, to beside the consumer", query_ms / consumer_ms, "times", max=1.2)
