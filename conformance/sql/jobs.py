# SPDX-License-Identifier: Apache-2.0
"""Jobs and tables hold each result once through kills, and a job says why it cannot go on."""

import collections
import contextlib
import glob
import itertools
import json
import os
import random
import signal
import subprocess
import threading
import time

import confluent_kafka
import pika
import pyiceberg.table

import cluster
from case import equal, expect, until
from served import FIRST_MS, WAIT_S, Served, await_port, case, children, failure, rows
from workers import job, remote_worker

# `run.py --rounds N` sets the number of kills.
rounds = 5
PARTITIONS = 3
FAST = "WITH (epoch = '100 ms')"
STATEMENTS = [
    "CREATE SOURCE events (id BIGINT, user_id BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts - INTERVAL '1' SECOND)",
    f"CREATE SINK copied {FAST} AS SELECT id, 100 / (id % 50) AS ratio FROM events",
    f"""CREATE SINK windowed {FAST} AS SELECT extract(epoch FROM window_start) AS second, user_id, sum(id) AS total
        FROM TUMBLE(events, ts, INTERVAL '10' SECOND) GROUP BY window_start, window_end, user_id""",
    f"CREATE MATERIALIZED VIEW totals {FAST} AS SELECT user_id, count(*) AS n, sum(id) AS total FROM events GROUP BY user_id",
    f"""CREATE SINK pairs {FAST} AS SELECT a.id AS first, b.id AS second FROM events a
        JOIN events b ON a.id + 7 = b.id AND b.ts BETWEEN a.ts AND a.ts + INTERVAL '1' SECOND""",
]
JOBS = ["copied", "windowed", "totals", "pairs"]
LAST_ID = 10**9 + 1


def records(broker, topic):
    """The committed keys and bodies of a topic, through librdkafka."""
    options = {"bootstrap.servers": ",".join(broker.addresses), "group.id": "check", "enable.auto.commit": False}
    consumer = confluent_kafka.Consumer({**options, "enable.partition.eof": True})
    with contextlib.closing(consumer):
        partitions = consumer.list_topics(topic, WAIT_S).topics[topic].partitions
        consumer.assign([confluent_kafka.TopicPartition(topic, index, confluent_kafka.OFFSET_BEGINNING) for index in partitions])
        found, ended = [], set()
        while len(ended) < len(partitions):
            message = consumer.poll(WAIT_S)
            expect(message is not None, f"{topic} gives its end")
            if not message.error():
                found.append((message.key(), message.value()))
            elif message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF:
                ended.add(message.partition())
        return found


def consume(broker, topic):
    return [json.loads(body) for _, body in records(broker, topic)]


def figure(state, name):
    return (state["status"] or {}).get(name) or 0


def feed(producer, stop, ids):
    """Event n happens n tenths of a second after the start."""
    for number in itertools.count():
        body = {"id": number, "user_id": number % 7, "ts": FIRST_MS + 100 * number}
        producer.produce("events", json.dumps(body), partition=number % PARTITIONS)
        ids.append(number)
        if number % 5 == 4 and stop.wait(0.05):
            return


def await_commits(broker):
    """Waits until every job has committed again, so that each kill meets jobs at work."""
    since_ms = time.time() * 1000
    for name in JOBS:
        until(lambda: figure(job(broker, name), "committed_at_ms") > since_ms, WAIT_S, lambda: job(broker, name))


def kill(process_ids):
    for process_id in process_ids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(process_id, signal.SIGKILL)


def kill_jobs(broker, remote):
    kill(broker.sessions_and_jobs() + children(remote.pid))


def kill_worker(broker, _):
    kill([broker.worker_id])


def kill_broker(broker, _):
    broker.kill()
    broker.start()


def freeze_worker(broker, remote):
    """The stopped jobs wake up after their successors have committed."""
    frozen = remote.pid if children(remote.pid) else broker.worker_id
    process_ids = [frozen, *children(frozen)]
    for process_id in process_ids:
        os.kill(process_id, signal.SIGSTOP)
    try:
        await_commits(broker)
    finally:
        # The jobs come first, so that they act before their front can end them.
        for process_id in reversed(process_ids):
            with contextlib.suppress(ProcessLookupError):
                os.kill(process_id, signal.SIGCONT)


def table_ids(broker, topic, count):
    def state():
        return broker.nodes[0].operate("GET", f"topics/{topic}/table")

    until(lambda: figure(state(), "records_out") >= count, WAIT_S, state)
    folder = state()["status"]["location"].removeprefix("file://")
    newest = max(glob.glob(f"{folder}/metadata/v*.metadata.json"), key=lambda path: int(os.path.basename(path)[1:].split(".")[0]))
    return sorted(pyiceberg.table.StaticTable.from_metadata(newest).scan(selected_fields=("id",)).to_arrow()["id"].to_pylist())


def queue_ids(broker, count):
    host, port = broker.served_at("amqp").rsplit(":", 1)
    with pika.BlockingConnection(pika.ConnectionParameters(host, int(port))) as connection:
        channel = connection.channel()
        until(lambda: channel.queue_declare("fed", passive=True).method.message_count >= count, WAIT_S, "the queue fills")
        count = channel.queue_declare("fed", passive=True).method.message_count
        return sorted(json.loads(body)["id"] for _, _, body in itertools.islice(channel.consume("fed", auto_ack=True), count))


def kills():
    seed = random.randrange(2**32)
    print(f"kills: {rounds} rounds, seed {seed}")
    chance, stop, ids = random.Random(seed), threading.Event(), []
    # A cluster keeps tables only in a bucket, which `tables.py` covers.
    tables = [] if cluster.IS_ON else ["events", "copied"]
    with Served() as broker, remote_worker(broker, "guest:guest") as (remote, _):
        broker.operate("PUT", "topics/events", {"partition_count": PARTITIONS})
        with broker.connect("guest") as connection:
            for statement in STATEMENTS:
                connection.execute(statement)
        broker.operate("PUT", "queues/fed", {})
        broker.operate("POST", "exchanges/copied/bindings", {"destination": "fed", "key": "#"})
        for topic in tables:
            broker.operate("PUT", f"topics/{topic}/table", {})
        producer = broker.producer(**{"enable.idempotence": True, "reconnect.backoff.max.ms": 200, "log_level": 0})
        feeder = threading.Thread(target=feed, args=(producer, stop, ids))
        feeder.start()
        try:
            faults = [kill_jobs, kill_broker, freeze_worker, kill_worker, kill_broker]
            for fault in itertools.islice(itertools.cycle(faults), rounds):
                await_commits(broker)
                # The kill should meet any step of an epoch.
                time.sleep(chance.uniform(0, 0.1))
                fault(broker, remote)
            await_commits(broker)
        finally:
            stop.set()
            feeder.join()
        # A last event in each partition closes all earlier windows.
        last = [{"id": LAST_ID + index, "user_id": 7, "ts": FIRST_MS + 100 * len(ids) + 60_000} for index in range(PARTITIONS)]
        for index, body in enumerate(last):
            producer.produce("events", json.dumps(body), partition=index)
        equal(producer.flush(WAIT_S), 0, "the unsent records")
        check(broker, ids, [body["id"] for body in last], tables)


def check(broker, ids, last_ids, tables):
    everything = ids + last_ids
    for name in JOBS:
        until(lambda: figure(job(broker, name), "records_in") >= len(everything), WAIT_S, lambda: job(broker, name))
    sound = [number for number in everything if number % 50]
    equal(sorted(row["id"] for row in consume(broker, "copied")), sound, "the copies")
    equal(queue_ids(broker, len(sound)), sound, "the copies in a bound queue")
    rejected = sorted(json.loads(row["value"])["id"] for row in consume(broker, "copied.errors"))
    equal(rejected, ids[::50], "the rejected records")

    sums = collections.Counter()
    for number in ids:
        sums[FIRST_MS // 1000 + number // 100 * 10, number % 7] += number
    seen = sorted(((row["second"], row["user_id"]), row["total"]) for row in consume(broker, "windowed"))
    equal(seen, sorted(sums.items()), "the windows")
    pairs = sorted((row["first"], row["second"]) for row in consume(broker, "pairs"))
    equal(pairs, [(number, number + 7) for number in ids[:-7]], "the pairs")
    await_port(broker.sql_address)
    with broker.connect("guest") as connection:
        wanted = [(user, len(ids[user::7]), sum(ids[user::7])) for user in range(7)]
        equal(rows(connection, "SELECT user_id, n, total FROM totals WHERE user_id < 7 ORDER BY 1"), wanted, "the view")
        equal(rows(connection, "SELECT count(*), count(DISTINCT id) FROM events"), [(len(everything),) * 2], "the input")
    for topic, wanted in zip(tables, [everything, sound]):
        equal(table_ids(broker, topic, len(wanted)), wanted, f"the table of {topic}")


def await_state(broker, name, state):
    return until(lambda: (found := job(broker, name))["state"] == state and found, WAIT_S, lambda: job(broker, name))


def await_count(connection, table, count):
    until(lambda: rows(connection, f"SELECT count(*) FROM {table}") == [(count,)], WAIT_S, f"{table} has {count} rows")


def changes_under_a_job():
    """The job belongs to a user with the least rights that a job can have."""
    with Served() as broker, broker.connect() as connection:
        statement = f"CREATE SINK mine {FAST} AS SELECT id FROM orders"
        equal(failure(lambda: connection.execute(statement))[0], "42501", "a sink without the right to write")
        rights = [("topic", action) for action in ("create", "read", "write", "delete")] + [("group", "read"), ("transaction", "write")]
        for resource, action in rights:
            broker.operate("POST", "rules", {"user": "ann", "effect": "allow", "action": action, "resource": resource, "prefix": "mine"})
        equal(failure(lambda: connection.execute("CREATE SINK mine AS SELECT * FROM salaries"))[0], "42501", "a foreign input")
        connection.execute(statement)
        await_count(connection, "mine", 12)

        def write(number, partition=0):
            producer = broker.producer()
            producer.produce("orders", json.dumps({"id": number}), partition=partition)
            equal(producer.flush(WAIT_S), 0, "the unsent records")

        states = rows(connection, "SELECT count(*) FROM mine.state")
        partitions = len(broker.nodes[0].operate("GET", "topics/orders")["partitions"])
        broker.operate("PATCH", "topics/orders", {"partition_count": partitions + 1})
        write(12, partitions)
        await_count(connection, "mine", 13)
        # The new partition and its record are one commit or two. The many idle epochs between wrote nothing.
        expect(rows(connection, "SELECT count(*) FROM mine.state")[0][0] - states[0][0] <= 2, "an idle job writes nothing")

        connection.execute("ALTER SINK mine PAUSE")
        until(lambda: len(broker.sessions_and_jobs()) == 1, WAIT_S, "only the session has a process")
        write(13)
        write(14)
        broker.operate("POST", "topics/orders/trim", {"before": {"anchor": "offset", "value": 13}, "partitions": [0]})
        connection.execute("ALTER SINK mine RESUME")
        reason = await_state(broker, "mine", "failed")["reason"]
        expect("offset 12 of orders-0" in reason, f"the reason: {reason}")
        connection.execute("ALTER SINK mine REPLAY")
        await_count(connection, "mine", 15)

        broker.operate("DELETE", "topics/orders", None)
        reason = await_state(broker, "mine", "failed")["reason"]
        expect("orders" in reason, f"the reason: {reason}")


def view_of_a_hidden_topic():
    with Served() as broker, broker.connect("guest") as owner, broker.connect() as reader:
        owner.execute(f"CREATE MATERIALIZED VIEW orders_of_staff {FAST} AS SELECT count(*) AS n FROM salaries")
        until(lambda: rows(reader, "SELECT n FROM orders_of_staff") == [(1,)], WAIT_S, "the view counts 1")
        broker.operate("POST", "topics/salaries/records", {"value": "{}"})
        until(lambda: rows(reader, "SELECT n FROM orders_of_staff") == [(2,)], WAIT_S, "the view has only its latest row")
        equal(rows(reader, "SHOW CREATE MATERIALIZED VIEW orders_of_staff"), [("",)], "the statement, which names the input")


def tables_over_quota():
    with Served() as broker:
        def state():
            return broker.nodes[0].operate("GET", "topics/orders/table")

        polylog = [broker.program, "quota", "set", "--vhost", "/", "--api", broker.http_address]
        login = {"POLYLOG_LOGIN": "guest:guest"}
        subprocess.run([*polylog, "stored_bytes_max=100"], env=login, check=True, capture_output=True)
        broker.operate("PUT", "topics/orders/table", {})
        until(lambda: "stored_bytes_max of 100 bytes" in (state()["reason"] or ""), WAIT_S, state)
        equal(state()["state"], "failed", "the state")
        subprocess.run([*polylog, "stored_bytes_max=1GiB"], env=login, check=True, capture_output=True)
        broker.operate("POST", "topics/orders/table/resume", {})
        until(lambda: state()["state"] == "running" and figure(state(), "records_out") == 12, WAIT_S, state)


def idle_partitions():
    with Served() as broker, broker.connect("guest") as connection:
        connection.execute("CREATE SOURCE clocked WITH (topic = 'orders', idle_advance = true)")
        for name, source in [("waiting", "orders"), ("closing", "clocked")]:
            windows = f"TUMBLE({source}, _timestamp, INTERVAL '1' SECOND)"
            connection.execute(f"CREATE SINK {name} AS SELECT count(*) AS n FROM {windows} GROUP BY window_start, window_end")
        await_count(connection, "closing", 12)
        note = until(lambda: figure(job(broker, "waiting"), "note"), WAIT_S, "the job says why it waits")
        expect("idle_advance" in note, f"the note: {note}")
        equal(rows(connection, "SELECT count(*) FROM waiting"), [(11,)], "the windows that a record has closed")


def burst_after_idleness():
    with Served() as broker, broker.connect("guest") as connection:
        broker.operate("PUT", "topics/events", {"partition_count": PARTITIONS})
        for statement in (STATEMENTS[0], STATEMENTS[2]):
            connection.execute(statement)
        producer = broker.producer()

        def write(partition, seconds):
            for second in seconds:
                body = {"id": 1, "user_id": 0, "ts": FIRST_MS + 1000 * second}
                producer.produce("events", json.dumps(body), partition=partition)
            equal(producer.flush(WAIT_S), 0, "the unsent records")

        write(0, [0])
        until(lambda: figure(job(broker, "windowed"), "note"), WAIT_S, "all partitions are idle")
        for partition in range(PARTITIONS):
            write(partition, range(1, 61))
        until(lambda: figure(job(broker, "windowed"), "records_in") == 1 + 60 * PARTITIONS, WAIT_S, "the job reads all")
        equal(figure(job(broker, "windowed"), "late_records"), 0, "the late records")


def fresh_lookups():
    with Served() as broker, broker.connect("guest") as connection:
        broker.operate("PUT", "topics/names", {"settings": {"cleanup.policy": "compact"}})
        broker.operate("PUT", "topics/visits", {})
        connection.execute("CREATE SOURCE names (name TEXT)")
        connection.execute("CREATE SOURCE visits (who TEXT)")
        lookup = "names FOR SYSTEM_TIME AS OF PROCTIME() n ON v.who = n._key"
        connection.execute(f"CREATE SINK greeted {FAST} AS SELECT v.who, n.name FROM visits v LEFT JOIN {lookup}")
        await_state(broker, "greeted", "running")
        producer = broker.producer(**{"linger.ms": 0})
        for who in map(str, range(40)):
            for topic, body in [("names", {"name": who}), ("visits", {"who": who})]:
                producer.produce(topic, json.dumps(body), key=who)
                equal(producer.flush(WAIT_S), 0, "the unsent records")
        await_count(connection, "greeted", 40)
        equal(rows(connection, "SELECT count(name) FROM greeted"), [(40,)], "the visits that found their name")


def grown_view():
    with Served() as broker, broker.connect("guest") as connection:
        options = "WITH (partitions = 1, epoch = '100 ms')"
        query = "SELECT _offset % 12 AS place, count(*) AS n FROM orders GROUP BY 1"
        connection.execute(f"CREATE MATERIALIZED VIEW seen {options} AS {query}")
        until(lambda: rows(connection, "SELECT sum(n) FROM seen") == [(12,)], WAIT_S, "the view counts 12")
        broker.operate("PATCH", "topics/seen", {"partition_count": 5})
        connection.execute("ALTER MATERIALIZED VIEW seen PAUSE")
        until(lambda: len(broker.sessions_and_jobs()) == 1, WAIT_S, "only the session has a process")
        for _ in range(12):
            broker.operate("POST", "topics/orders/records", {"value": "{}"})
        connection.execute("ALTER MATERIALIZED VIEW seen RESUME")
        until(lambda: figure(job(broker, "seen"), "records_in") == 24, WAIT_S, lambda: job(broker, "seen"))
        equal(rows(connection, "SELECT sum(n) FROM seen"), [(24,)], "the records in the view")


def cases(programs, absent):
    yield case("jobs", "kills", kills)
    yield case("jobs", "new partitions, lost records and a deleted input", changes_under_a_job)
    yield case("jobs", "a view of a topic that its reader may not read", view_of_a_hidden_topic)
    if not cluster.IS_ON:
        yield case("jobs", "tables over their quota", tables_over_quota)
    yield case("jobs", "idle partitions", idle_partitions)
    yield case("jobs", "a burst after a quiet time", burst_after_idleness)
    yield case("jobs", "a lookup finds a value from just before its record", fresh_lookups)
    yield case("jobs", "a view whose topic gets more partitions", grown_view)
