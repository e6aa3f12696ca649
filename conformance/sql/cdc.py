# SPDX-License-Identifier: Apache-2.0
"""Change data capture with real parts: PostgreSQL, Debezium in Kafka Connect, Polylog and `psql`.

Owns: the Connect worker. PostgreSQL's answer to the same query is the expected value of every case.
"""

import concurrent.futures
import contextlib
import decimal
import os
import random
import subprocess
import tempfile
import threading

import jobs
from case import Skip, equal, expect, until
from jobs import figure, kill
from postgres import Postgres
from served import Served, await_port, case, rows
from workers import job

WAIT_S = 300
JSON = "org.apache.kafka.connect.json.JsonConverter"
SHOP = """
    CREATE TABLE customers (id int PRIMARY KEY, city text NOT NULL);
    CREATE TABLE orders (shop text, id bigint, customer int NOT NULL, amount numeric(12, 2), due date NOT NULL,
                         placed timestamptz NOT NULL, PRIMARY KEY (shop, id))"""
REVENUE = """SELECT c.city, o.due, count(*) AS n, sum(o.amount) AS total, min(o.amount) AS least, max(o.placed) AS latest
             FROM "{0}orders" o JOIN "{0}customers" c ON o.customer = c.id GROUP BY c.city, o.due"""
INSERTS = [
    "INSERT INTO customers VALUES (%(customer)s, %(city)s) ON CONFLICT DO NOTHING",
    """INSERT INTO orders VALUES (%(shop)s, %(order)s, %(customer)s, %(amount)s, DATE '2026-01-01' + %(days)s, clock_timestamp())
       ON CONFLICT DO NOTHING""",
]
CHANGES = [
    *INSERTS * 3,
    "UPDATE customers SET city = %(city)s WHERE id = %(customer)s",
    "UPDATE customers SET id = %(other)s WHERE id = %(customer)s AND %(other)s NOT IN (SELECT id FROM customers)",
    "UPDATE orders SET amount = %(amount)s, customer = %(customer)s WHERE id = %(order)s",
    "UPDATE orders SET placed = placed - INTERVAL '1 hour', due = DATE '2026-01-01' + %(days)s WHERE id = %(order)s",
    "UPDATE orders SET id = %(other)s WHERE id = %(order)s AND %(other)s NOT IN (SELECT id FROM orders)",
    "DELETE FROM customers WHERE id = %(customer)s",
    "DELETE FROM orders WHERE id = %(order)s",
]
KINDS = """
    CREATE TABLE kinds (id int, day date, clock3 time(3), clock time, at3 timestamp(3), at timestamp, zoned timestamptz,
                        price numeric(10, 2), free numeric, prices numeric(5, 1)[], note text, PRIMARY KEY (id, day));
    INSERT INTO kinds VALUES
        (1, '2026-01-15', '08:00:00.123', '08:00:00.456', '2026-01-15 08:00:00.123', '2026-01-15 08:00:00.456',
         '2026-01-15 09:00:00.123456+01', 19.99, 1.2345, '{1.5,-2}', 'a'),
        (2, '1969-12-31', '00:00:01', '00:00:01', '1970-01-01 00:00:01', '1969-12-31 23:59:59', '1900-01-01Z', -0.01, -100, '{}', NULL)"""
# The prefix of each connector's topics, and the settings that differ from Debezium's defaults.
MODES = {
    "usual": {},
    "millis": {"time.precision.mode": "connect", "decimal.handling.mode": "string"},
    "nanos": {"time.precision.mode": "nanoseconds", "decimal.handling.mode": "double"},
    "texts": {"time.precision.mode": "isostring", "value.converter": JSON, "value.converter.decimal.format": "NUMERIC"},
}


@contextlib.contextmanager
def debezium(place, server, broker, connectors):
    """Runs one connector for each prefix, and gives a function that waits for the records of a topic."""
    folder = tempfile.mkdtemp(prefix="debezium-", dir=broker.scratch)
    files = {
        "worker": {
            "bootstrap.servers": ",".join(broker.addresses),
            "key.converter": JSON,
            "value.converter": JSON,
            "offset.storage.file.filename": "offsets",
            "listeners": "http://127.0.0.1:0",
            "plugin.discovery": "service_load",
        }
    }
    for prefix, settings in connectors.items():
        files[prefix] = {
            **dict.fromkeys(["name", "topic.prefix", "slot.name", "publication.name"], prefix),
            "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
            "plugin.name": "pgoutput",
            "database.hostname": server.host,
            "database.port": server.port,
            "database.user": "postgres",
            "database.dbname": "postgres",
            "skipped.operations": "none",
            "topic.creation.default.partitions": 3,
            "topic.creation.default.replication.factor": -1,
            **settings,
        }
    for name, properties in files.items():
        with open(os.path.join(folder, name), "w", encoding="ascii") as file:
            file.writelines(f"{key}={value}\n" for key, value in properties.items())
    java = ["java", "-Xmx512m", "-XX:TieredStopAtLevel=1", "-cp", os.path.join(os.path.abspath(place), "jars", "*")]
    with open(os.path.join(folder, "log"), "wb") as log:
        process = subprocess.Popen([*java, "org.apache.kafka.connect.cli.ConnectStandalone", *files], cwd=folder, stdout=log, stderr=log)

    def await_records(topic, count):
        def has_records():
            expect(process.poll() is None, f"Kafka Connect has ended: see {folder}/log")
            return topic in client.list_topics(timeout=WAIT_S).topics and len(jobs.records(broker, topic)) >= count

        client = broker.producer()
        until(has_records, WAIT_S, f"Debezium writes {count} records to {topic}: see {folder}/log")

    try:
        yield await_records
    finally:
        process.kill()
        process.wait()


def change(database, chance, statements):
    values = {
        "customer": chance.randrange(30),
        "other": chance.randrange(40),
        "order": chance.randrange(200),
        "shop": chance.choice(["web", "till"]),
        "city": chance.choice(["Bern", "Oslo", "Rome", "Zürich"]),
        "amount": None if chance.random() < 0.1 else decimal.Decimal(chance.randrange(-10**4, 10**9)) / 100,
        "days": chance.randrange(4),
    }
    database.execute(chance.choice(statements), values)


def psql(address, user, query):
    command = ["psql", f"postgresql://{user}:guest@{address}", "--no-psqlrc", "--csv", "--command", query]
    done = subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=False)
    expect(done.returncode == 0, done.stderr)
    return sorted(done.stdout.splitlines())


def kill_job(broker, _):
    kill(broker.sessions_and_jobs())


def await_progress(broker):
    """Waits until the view has read further records, so that each kill meets a job at work."""

    def read_count():
        state = job(broker, "revenue")
        expect(state["state"] != "failed", state)
        return figure(state, "records_in")

    before = until(read_count, WAIT_S, lambda: job(broker, "revenue"))
    until(lambda: read_count() > before + 200, WAIT_S, lambda: job(broker, "revenue"))


def view_through_kills(place, server, database, broker):
    seed = random.randrange(2**32)
    print(f"cdc: {jobs.rounds} rounds, seed {seed}")
    chance = random.Random(seed)
    stop = threading.Event()

    def keep_changing():
        while not stop.wait(0.01):
            change(database, chance, CHANGES)

    database.execute(SHOP)
    for _ in range(200):
        change(database, chance, INSERTS)
    with debezium(place, server, broker, {"shop": {"topic.creation.default.cleanup.policy": "compact"}}) as await_records, concurrent.futures.ThreadPoolExecutor() as threads:
        for table in ["customers", "orders"]:
            await_records(f"shop.public.{table}", 1)
        query = REVENUE.format("shop.public.")
        psql(broker.sql_address, "guest", f"CREATE MATERIALIZED VIEW revenue {jobs.FAST} AS {query}")
        changing = threads.submit(keep_changing)
        try:
            faults = [kill_job, jobs.kill_worker, jobs.kill_broker]
            for number in range(jobs.rounds):
                await_progress(broker)
                faults[number % len(faults)](broker, None)
            await_progress(broker)
        finally:
            stop.set()
            changing.result()
        await_port(broker.sql_address)
        wanted = psql(f"{server.host}:{server.port}", "postgres", REVENUE.format(""))
        expect(len(wanted) > 4, f"the query has rows: {wanted}")
        for text in ["SELECT city, due, n, total, least, latest FROM revenue", query]:

            def found(text=text):
                return psql(broker.sql_address, "guest", text)

            until(lambda: found() == wanted, WAIT_S, lambda: f"{text} gives {wanted}, and not {found()}")
        equal(figure(job(broker, "revenue"), "bad_records"), 0, "the bad records")


def types(place, server, database, broker):
    query = """SELECT id, day, clock3, clock, at3::timestamptz, at::timestamptz, zoned, price::numeric(10, 2), free::numeric(20, 4),
               prices[1]::numeric(5, 1), note FROM "{}" ORDER BY id"""
    database.execute(KINDS)
    with debezium(place, server, broker, MODES) as await_records, broker.connect("guest") as connection:
        for prefix in MODES:
            topic = f"{prefix}.public.kinds"
            await_records(topic, 2)
            equal(rows(connection, query.format(topic)), rows(database, query.format("kinds")), topic)


def cases(programs, absent):
    def run(check):
        for name in ["debezium", "psql"]:
            if name not in programs:
                raise Skip(absent.get(name, Skip.BY_DESIGN))
        with Postgres({"wal_level": "logical"}) as server, server.connect() as database, Served() as broker:
            check(programs["debezium"], server, database, broker)

    for name, check in [
        ("times and decimals equal PostgreSQL's in every mode", types),
        ("a view of a join equals PostgreSQL's query after kills", view_through_kills),
    ]:
        yield case("cdc", name, lambda check=check: run(check), client="debezium", version="3.8.0")
