# SPDX-License-Identifier: Apache-2.0
"""The rows of jobs: Nexmark beside Flink, the latency of a result, a restart with large state, and tables."""

import contextlib
import functools
import itertools
import json
import os
import random
import signal
import subprocess
import time

import confluent_kafka

import nexmark
from broker import Broker
from case import expect, until
from trial import WAIT_S, cpu_s, file_of, peak_mb, percentile

EVENTS_PER_S = 10_000
POLL_S = 0.05
EPOCH_MS = 1000
PINGS_PER_S = 500
CHANGES_PER_S = 50_000
# These queries keep every event. Polylog spills, and Flink gets a larger heap.
LARGE_STATE = {"q3", "q4", "q9", "q13", "q18", "q19", "q20", "q23"}


@functools.cache
def loaded(trial, topic):
    """The number of records in a topic of Nexmark. Persons and auctions are 8% of the events, so they cover more time."""
    event_count = trial.amount(3_500_000, 20_000_000) * (1 if topic == "bid" else 6)
    with trial.connect() as connection:
        return nexmark.load(trial.broker, connection, topic, event_count, EVENTS_PER_S)


def commits(trial, group, topics, meter):
    """Yields the sum of a group's offsets and the value of `meter` at each commit, up to the topics' ends.

    Both engines commit their offsets with their results. The run is cut short after a time, at a commit.
    """
    total = sum(loaded(trial, topic) for topic in topics)
    partitions = [confluent_kafka.TopicPartition(topic, index) for topic in topics for index in range(nexmark.PARTITIONS)]
    last, moved_s, end_s = 0, time.monotonic(), None
    with trial.consumer(group, **{"isolation.level": "read_uncommitted"}) as consumer:
        while last < total:
            time.sleep(POLL_S)
            count = sum(max(0, partition.offset) for partition in consumer.committed(partitions, WAIT_S))
            value, now_s = meter(), time.monotonic()
            expect(now_s - moved_s < WAIT_S, f"{group} commits within {WAIT_S} s")
            if count > last:
                last, moved_s, end_s = count, now_s, end_s or now_s + (18 if trial.is_quick else 180)
                yield count, value
                if now_s > end_s:
                    return


def has_records(trial, topic):
    with trial.connect() as connection:
        return connection.execute(f"SELECT _offset FROM {topic} LIMIT 1").fetchone() is not None


def in_polylog(trial, name, topics):
    """Events for each CPU second of the job's whole life, and the peak memory."""
    is_view = nexmark.QUERIES[name].is_updating
    trial.execute(nexmark.polylog_job(name))
    try:
        process_id = trial.only_child("job")

        def meter():
            trial.status(f"sql/objects/{name}")
            return cpu_s(process_id)

        *_, (count, seconds) = commits(trial, f"{name}.job", topics, meter)
        memory_mb = peak_mb(process_id)
        until(lambda: has_records(trial, name), 30, f"{name} has results")
        expect(not has_records(trial, f"{name}.errors"), f"{name} rejects no record")
        return count / seconds, memory_mb
    finally:
        trial.execute(f"DROP {'MATERIALIZED VIEW' if is_view else 'SINK'} {name}")
        trial.await_no_child("job")
        if not is_view:
            trial.node.operate("DELETE", f"topics/{name}")


def without_compilers_s(process_id):
    """The CPU time of a JVM, less that of its compilers' threads."""
    compiling_s = 0
    for thread in os.listdir(f"/proc/{process_id}/task"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError), open(f"/proc/{process_id}/task/{thread}/comm", encoding="utf-8") as file:
            if "CompilerThre" in file.read():
                compiling_s += cpu_s(f"{process_id}/task/{thread}")
    return cpu_s(process_id) - compiling_s


def in_flink(trial, name, topics):
    """Events for each CPU second after the warm-up, the peak memory, and the number of those events."""
    command = nexmark.flink_command(trial.flink, trial.broker, [name], ends=False, heap="6g" if name in LARGE_STATE else "1g")
    # A compiler's thread that ends would take its time out of the sum.
    command.insert(1, "-XX:-UseDynamicNumberOfCompilerThreads")
    with open(os.path.join(Broker.scratch, f"flink-{name}.log"), "wb") as log, subprocess.Popen(command, stdout=log, stderr=log) as flink:
        try:
            samples = list(commits(trial, f"flink_{name}", topics, lambda: without_compilers_s(flink.pid)))
            memory_mb = peak_mb(flink.pid)
            until(lambda: has_records(trial, f"flink_{name}"), 30, f"Flink's {name} has results")
        finally:
            flink.kill()
    trial.node.operate("DELETE", f"topics/flink_{name}")
    *earlier, (last_count, last_s) = samples
    expect(earlier, "Flink commits at least twice; the topic is too small")
    warm_count, warm_s = min(earlier, key=lambda sample: abs(sample[0] - last_count / 2))
    return (last_count - warm_count) / (last_s - warm_s), memory_mb, last_count - warm_count


def nexmark_query(name, trial):
    topics = nexmark.QUERIES[name].topics
    group = f"Nexmark {name}, {sum(loaded(trial, topic) for topic in topics):,} events"
    rate, memory_mb = in_polylog(trial, name, topics)
    trial.figure(group, "Polylog, events for each CPU second", rate)
    trial.figure(group, "Polylog, peak memory", memory_mb, "MB")
    if not trial.flink:
        trial.skipped(f"{name} in Flink", "Flink is not installed")
        return
    flink_rate, flink_mb, count = in_flink(trial, name, topics)
    trial.figure(group, f"Flink, events for each CPU second, over {count:,} after its warm-up", flink_rate)
    trial.figure(group, "Flink, peak memory", flink_mb, "MB")
    trial.figure(group, "Polylog's events for each CPU second, to Flink's", rate / flink_rate, "times", min=2)
    trial.figure(group, "Polylog's memory, to Flink's", 100 * memory_mb / flink_mb, "%", max=25)


@contextlib.contextmanager
def reader(trial, topic):
    """A consumer of committed records from the present end of a topic with one partition."""
    with trial.consumer(**{"enable.auto.commit": False}) as consumer:
        _, end = consumer.get_watermark_offsets(confluent_kafka.TopicPartition(topic, 0), WAIT_S)
        consumer.assign([confluent_kafka.TopicPartition(topic, 0, end)])
        yield consumer


def latency(trial):
    trial.create("pings")
    trial.execute("CREATE SOURCE pings (number BIGINT)")
    trial.execute("CREATE SINK pongs WITH (partitions = 1) AS SELECT number FROM pings")
    producer = confluent_kafka.Producer({"bootstrap.servers": trial.broker.address, "linger.ms": 0})
    count, waits_ms = PINGS_PER_S * (8 if trial.is_quick else 60), []
    with reader(trial, "pongs") as consumer:
        producer.produce("pings", "{}")
        expect(consumer.poll(WAIT_S), "the job starts")
        began_s, sent = time.monotonic(), 0
        while len(waits_ms) < count:
            elapsed_s = time.monotonic() - began_s
            expect(elapsed_s < WAIT_S, "every record arrives")
            while sent < min(count, elapsed_s * PINGS_PER_S):
                producer.produce("pings", json.dumps({"number": sent}))
                sent += 1
            producer.poll(0)
            for message in consumer.consume(1000, 1 / PINGS_PER_S):
                due_s = began_s + json.loads(message.value())["number"] / PINGS_PER_S
                waits_ms.append((time.monotonic() - due_s) * 1000)
    trial.execute("DROP SINK pongs")
    trial.await_no_child("job")
    group = f"record to committed output, epoch of {EPOCH_MS} ms"
    trial.figure(group, "median", percentile(waits_ms, 0.5), "ms")
    trial.figure(group, "p99", percentile(waits_ms, 0.99), "ms", max=EPOCH_MS + 200)


def restart(trial):
    wanted_bytes, block = trial.amount(100e6, 100e6), trial.amount(50_000, 50_000)
    trial.create("notes")
    trial.execute("CREATE SOURCE notes (id BIGINT, note TEXT)")
    trial.execute("CREATE MATERIALIZED VIEW latest WITH (partitions = 1) AS SELECT id, max(note) AS note FROM notes GROUP BY id")
    chance = random.Random(0)

    def status_after(count):
        return until(lambda: (found := trial.status("sql/objects/latest")).get("records_in") == count and found, WAIT_S, "the job reads on")

    count, more = 0, block
    while True:
        with file_of(b'{"id":%d,"note":"%s"}' % (count + at, chance.randbytes(100).hex().encode()) for at in range(more)) as path:
            trial.produce("notes", path)
        count += more
        state_bytes = status_after(count)["state_bytes"]
        if state_bytes >= wanted_bytes:
            break
        more = int(count * (1.02 * wanted_bytes / state_bytes - 1)) + 1
    with reader(trial, "latest") as consumer, file_of([b'{"id":0,"note":""}', b'{"id":-1,"note":"new"}']) as path:
        os.kill(trial.only_child("job"), signal.SIGKILL)
        killed_s = time.monotonic()
        trial.produce("notes", path)
        for message in map(consumer.poll, itertools.repeat(WAIT_S)):
            expect(message, "the job writes again")
            row = json.loads(message.value())
            expect(row["note"], "the job has its earlier state")
            if row["id"] == -1:
                break
        took_s = time.monotonic() - killed_s
    trial.execute("DROP MATERIALIZED VIEW latest")
    trial.figure(f"restart with {state_bytes / 1e6:.0f} MB of state in {count:,} keys", "kill -9 to committed output", took_s, "s", max=5)


def load_accounts(trial, topic, key_count, note):
    trial.create(topic)
    trial.execute(f"CREATE SOURCE {topic} (id BIGINT PRIMARY KEY, cents BIGINT, note TEXT)")
    with file_of(b'{"id":%d,"cents":-1,"note":"%s"}' % (key * 7_654_321 % key_count, note) for key in range(key_count)) as path:
        trial.produce(topic, path)


def await_records(trial, name, count):
    return until(lambda: (found := trial.status(f"sql/objects/{name}")).get("records_in") == count and found, WAIT_S, "the job reads on")


def table(trial):
    """A view with one row for each key of its table. Change n sets `cents` to n, so a row tells when its change was due."""
    key_count, count = trial.amount(1_000_000, 1_000_000), CHANGES_PER_S * (30 if trial.is_quick else 120)
    load_accounts(trial, "accounts", key_count, b"")
    trial.execute("CREATE MATERIALIZED VIEW balances WITH (partitions = 1) AS SELECT id, sum(cents) AS cents FROM accounts GROUP BY id")
    await_records(trial, "balances", key_count)
    producer = confluent_kafka.Producer({"bootstrap.servers": trial.broker.address})
    waits_ms, process_id = [], trial.only_child("job")
    with reader(trial, "balances") as consumer:
        producer.produce("accounts", '{"id":0,"cents":-2}')
        expect(consumer.poll(WAIT_S), "the consumer follows the view")
        began_s, busy_s, sent, seen = time.monotonic(), cpu_s(process_id), 0, 0
        while seen < count:
            expect(time.monotonic() - began_s < WAIT_S, "every change arrives")
            due = min(count, int((time.monotonic() - began_s) * CHANGES_PER_S))
            for number in range(sent, due):
                producer.produce("accounts", b'{"id":%d,"cents":%d}' % (number * 7_654_321 % key_count, number))
            sent = due
            producer.poll(0)
            messages = consumer.consume(5000, 0.002)
            elapsed_s, seen = time.monotonic() - began_s, seen + len(messages)
            waits_ms += [(elapsed_s - json.loads(message.value())["cents"] / CHANGES_PER_S) * 1000 for message in messages[::50]]
    group = f"a view of {key_count:,} keys at {CHANGES_PER_S:,} changes a second"
    trial.figure(group, "change to committed row, median", percentile(waits_ms, 0.5), "ms")
    trial.figure(group, "change to committed row, p99", percentile(waits_ms, 0.99), "ms", max=200)
    trial.figure(group, "the job's share of a core", 100 * (cpu_s(process_id) - busy_s) / elapsed_s, "%")
    trial.figure(group, "peak memory", peak_mb(process_id), "MB")
    answers_ms = []
    with trial.connect() as connection:
        for key in random.Random(0).sample(range(key_count), 21):
            began_s = time.monotonic()
            expect(connection.execute("SELECT cents FROM balances WHERE id = %s", [key]).fetchall(), "the key has a row")
            answers_ms.append((time.monotonic() - began_s) * 1000)
    trial.figure(group, "a query for one key afterwards, median", percentile(answers_ms, 0.5), "ms")
    trial.execute("DROP MATERIALIZED VIEW balances")
    trial.await_no_child("job")


def spill(trial):
    key_count = trial.amount(3_000_000, 10_000_000)
    load_accounts(trial, "wide", key_count, b"n" * 300)
    trial.execute("CREATE MATERIALIZED VIEW letters AS SELECT sum(length(note)) AS total FROM wide")
    process_id = trial.only_child("job")
    state_bytes = await_records(trial, "letters", key_count)["state_bytes"]
    group = f"{state_bytes / 1e6:,.0f} MB of state in a job of 1 GiB"
    trial.figure(group, "changes for each CPU second", key_count / cpu_s(process_id))
    trial.figure(group, "peak memory", peak_mb(process_id), "MB")
    os.kill(process_id, signal.SIGKILL)
    killed_s = time.monotonic()
    trial.execute("INSERT INTO wide VALUES (7, 0, '')")
    await_records(trial, "letters", key_count + 1)
    trial.figure(group, "kill -9 to committed output", time.monotonic() - killed_s, "s")
    with trial.connect() as connection:
        expect(connection.execute("SELECT total FROM letters").fetchall() == [(300 * (key_count - 1),)], "the job takes a spilled row back")
    trial.execute("DROP MATERIALIZED VIEW letters")
