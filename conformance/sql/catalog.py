# SPDX-License-Identifier: Apache-2.0
"""Tools ask Polylog and a real PostgreSQL with the same tables about their catalogs, and must get the same answers."""

import asyncio
import contextlib
import functools
import inspect
import json
import os
import subprocess
import tempfile
import time

import psycopg

from case import Skip, equal, expect
from postgres import Postgres
from served import FIRST_MS, PASSWORD, WAIT_S, Served, case, connect, failure, rows

HERE = os.path.dirname(os.path.abspath(__file__))
KEYED = "id BIGINT, amount DECIMAL(9, 2), city TEXT, tags TEXT[], day DATE, PRIMARY KEY (city, id)"
PLAIN = "SELECT id, city FROM orders"
TOTALS = "SELECT city, count(*) AS n FROM orders GROUP BY city"
is_quick = False
servers = contextlib.ExitStack()


@functools.cache
def twins():
    """The addresses of Polylog and of PostgreSQL. Only Polylog has the `salaries` that `ann` must not see."""
    postgres = servers.enter_context(Postgres())
    broker = servers.enter_context(Served())
    with postgres.connect() as connection:
        connection.execute("CREATE USER ann")
        connection.execute('CREATE DATABASE "/" OWNER ann')
    with broker.connect("guest") as ours, postgres.connect(dbname="/") as theirs:

        def columns(name):
            return [(column.name, column.type_display) for column in ours.execute(f"SELECT * FROM {name} LIMIT 0").description]

        for topic in ("orders", "salaries"):
            ours.execute(f"CREATE SOURCE {topic}_keyed ({KEYED}) WITH (topic = '{topic}')")
        ours.execute(f"CREATE VIEW orders_plain AS {PLAIN}; CREATE MATERIALIZED VIEW orders_totals AS {TOTALS}")
        theirs.execute(f"SET ROLE ann; CREATE TABLE orders_keyed ({KEYED})")
        for table in ("orders", "orders_keyed", '"orders_totals.errors"'):
            theirs.execute(f"CREATE TABLE IF NOT EXISTS {table} ()")
            for name, kind in columns(table):
                theirs.execute(f"ALTER TABLE {table} ADD IF NOT EXISTS {name} {kind}")
        totals = ", ".join(f"NULL::{kind} AS {name}" for name, kind in columns("orders_totals"))
        theirs.execute(f"CREATE VIEW orders_plain AS {PLAIN}; CREATE MATERIALIZED VIEW orders_totals AS SELECT {totals}")
        # Every column of a topic allows null, and none has a storage of its own.
        theirs.execute("""RESET ROLE; ALTER SCHEMA public OWNER TO ann; UPDATE pg_attribute
            SET attstorage = 'p', attnotnull = false
            WHERE attrelid::regclass::text LIKE '%orders%' AND attnum > 0""")
    return broker.sql_address, f"{postgres.host}:{postgres.port}"


def compare(ask):
    """`ask` takes an address, and gives a dictionary of answers."""
    ours, theirs = map(ask, twins())
    different = [f"{key}: {ours.get(key)}, and not {theirs.get(key)}" for key in {**ours, **theirs} if ours.get(key) != theirs.get(key)]
    expect(theirs and not different, "\n".join(different))


def output(command, wait_s=WAIT_S, **environment):
    environment = {**os.environ, "PGPASSWORD": PASSWORD, **environment}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=wait_s, check=False)
    expect(done.returncode == 0, lambda: f"{command} ends with {done.returncode}: {done.stderr[-3000:]}")
    return done.stdout.splitlines()


def every_table():
    tables = """SELECT table_schema || '.' || table_name FROM information_schema.tables
        WHERE table_schema <> 'public' AND table_name !~ '^_'"""
    with connect(twins()[0]) as ours, connect(twins()[1], "postgres") as theirs:
        if theirs.info.server_version // 10_000 != 15:
            raise Skip("the catalog is that of PostgreSQL 15, and another version is installed")
        for (table,) in rows(theirs, tables):
            seen, wanted = (each.execute(f"SELECT * FROM {table}") for each in (ours, theirs))
            equal(*([column.name for column in each.description] for each in (seen, wanted)), f"the columns of {table}")
            for own, real in zip(seen.description, wanted.description):
                if real.type_display.removesuffix("[]") in ("bool", "int2", "int4", "int8", "float4", "float8", "text", "timestamptz"):
                    equal(own.type_display, real.type_display, f"the type of {table}.{own.name}")
            text = repr(seen.fetchall())
            expect("salaries" not in text and "secret_column" not in text, f"{table} hides foreign topics")


def statements():
    def ask(address):
        answers = {}
        with open(os.path.join(HERE, "catalog.sql"), encoding="utf-8") as file, connect(address, dbname="/") as connection:
            for statement in file.read().split(";\n")[:-1]:
                if "-- Fails" in statement:
                    answers[statement] = failure(lambda: rows(connection, statement))[0]
                else:
                    answers[statement] = rows(connection, statement)
        return answers

    compare(ask)
    with connect(twins()[0], "guest") as owner, connect(twins()[0]) as reader:
        equal(rows(owner, "SELECT pg_get_viewdef('orders_plain'), definition FROM pg_matviews"), [(PLAIN, TOTALS)], "the queries")
        ((shared, foreign),) = rows(owner, "SELECT 'orders'::regclass::oid, 'salaries'::regclass::oid")
        equal(rows(reader, f"SELECT {shared}::regclass, {foreign}::regclass"), [("orders", str(foreign))], "another session's oids")


def psql(program):
    def run(address, command):
        return output([program, "-XAt", f"postgresql://ann@{address}/%2F", "-c", "\\" + command])

    alike = "d,dt,dv,dm,di,ds,dn,df,da,dT,dD,dp,dy,dE,du ann,d orders_keyed,d+ orders_keyed,d+ orders_plain,d+ orders_totals"
    compare(lambda address: {command: run(address, command) for command in alike.split(",")})
    for command in ("l+", "d+", "dn+", "du+", "df+", "dx", "db", "dO", "dconfig", "sv orders_plain"):
        run(twins()[0], command)
    described = output([program, "-X", f"postgresql://ann@{twins()[0]}", "-c", r"\d orders_keyed"])
    expect('    "orders_keyed_pkey" PRIMARY KEY, btree (city, id)' in described, f"the key in {described}")


def jdbc(folder):
    # These describe the server itself, or the row types that topics lack. They only have to answer.
    own = "getURL getUDTs getConnection getCatalogs getDatabaseProductVersion getDatabaseMajorVersion getDatabaseMinorVersion getSQLKeywords"

    def ask(address):
        java = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{folder}/classes:{folder}/jars/*"]
        answers = {}
        for line in output([*java, "Metadata", f"jdbc:postgresql://{address}/%2F", "ann", "orders_keyed"]):
            method, *values = line.split("|")
            if values[0].startswith("fails") or (method not in own.split() and method != "getTypeInfo") or values[0] in ("int8", "_text", "numeric"):
                answers.setdefault(method, set()).add(tuple(values[:10] if method == "getIndexInfo" else values))
        return answers

    compare(ask)


def sqlalchemy():
    import sqlalchemy

    def ask(address):
        engine = sqlalchemy.create_engine("postgresql+psycopg://", creator=lambda: connect(address, dbname="/", autocommit=False))
        inspector = sqlalchemy.inspect(engine)
        answers = {}
        for name, method in inspect.getmembers(inspector, inspect.ismethod):
            if name.startswith("get_") and name not in ("get_table_oid", "get_view_definition", "get_sorted_table_and_fkc_names"):
                answer = method("orders_keyed") if "table_name" in inspect.signature(method).parameters else method()
                answers[name] = sorted(map(repr, answer.items() if isinstance(answer, dict) else answer))
        engine.dispose()
        return answers

    compare(ask)


def adbc():
    from adbc_driver_postgresql import dbapi

    def open_at(address):
        host, port = address.rsplit(":", 1)
        return dbapi.connect(psycopg.conninfo.make_conninfo(host=host, port=port, user="ann", password=PASSWORD, dbname="/"))

    def ask(address):
        with open_at(address) as connection:
            (database,) = connection.adbc_get_objects(catalog_filter="/").read_all().to_pylist()
            tables = {table["table_name"]: table for table in database["catalog_db_schemas"][0]["db_schema_tables"]}
            # The driver's queries ask for no order.
            for table in tables.values():
                table["table_columns"].sort(key=lambda column: column["ordinal_position"])
                for constraint in table["table_constraints"]:
                    constraint["constraint_column_names"].sort()
            return {"schema": connection.adbc_get_table_schema("orders_keyed"), **tables}

    compare(ask)
    with open_at(twins()[0]) as connection, connection.cursor() as cursor:
        cursor.execute("SELECT city, amount, paid, ARRAY[id], _timestamp FROM orders WHERE id = 0")
        *values, moment = cursor.fetchone()
        equal((values, moment.timestamp() * 1000), (["Bern", 0.5, True, [0]], FIRST_MS), "a row through COPY")
        cursor.execute("SELECT city FROM orders WHERE id = $1", (1,))
        equal(cursor.fetchall(), [("Oslo",)], "a row for a parameter")


def asyncpg():
    import asyncpg

    async def ask(address):
        async with asyncpg.create_pool(f"postgresql://ann@{address}/%2F", password=PASSWORD, min_size=1) as pool:
            # The driver looks up each type of array in the catalog.
            return dict(await pool.fetchrow("SELECT $1::bigint[] AS numbers, ARRAY[DATE '2026-01-01'] AS days", [1, 2]))

    compare(lambda address: asyncio.run(ask(address)))


def superset(python):
    with tempfile.TemporaryDirectory() as home:
        command = [python, "-I", os.path.join(HERE, "superset_client.py"), f"postgresql://ann@{twins()[0]}/polylog"]
        seen = json.loads(output(command, 10 * WAIT_S, SUPERSET_HOME=home)[-1])
    equal(seen["tables"], ["orders", "orders_keyed", "orders_plain", "orders_totals", "orders_totals.errors"], "the tables")
    equal(seen["preview"][:2], ["BIGINT", "NUMERIC(9, 2)"], "the types in SQL Lab")
    equal([seen["columns"][name] for name in ("id", "city")], ["BIGINT", "TEXT"], "the dataset's columns")
    equal(seen["charts"]["PT5M"], [[FIRST_MS, 48.0], [FIRST_MS + 300_000, 10.5]], "the chart")
    equal({sum(total for _, total in chart) for chart in seen["charts"].values()}, {58.5}, "the sum under each grain")
    equal(seen["lab"], [{"city": city, "n": 4} for city in ("Bern", "Oslo", "Rome")], "the rows in SQL Lab")


def many_topics():
    from confluent_kafka.admin import AdminClient, NewTopic

    columns = "FROM pg_namespace n JOIN pg_class c ON c.relnamespace = n.oid LEFT JOIN pg_attribute a ON a.attrelid = c.oid"
    with Served() as broker, broker.connect() as connection:
        admin = AdminClient({"bootstrap.servers": broker.address, "log_level": 0})
        for first in range(0, 10_000, 500):
            for creation in admin.create_topics([NewTopic(f"orders{first + n}", 1) for n in range(500)]).values():
                creation.result(WAIT_S)
        for statement, count in [
            ("SELECT DISTINCT oid FROM pg_class WHERE pg_table_is_visible(oid)", 10_001),
            ("SELECT * FROM information_schema.tables", 10_001),
            ("SELECT * FROM information_schema.key_column_usage", 0),
            ("SELECT 1 FROM information_schema.columns WHERE table_name = 'orders' AND column_name = 'id'", 1),
            ("SELECT 1 FROM pg_attribute WHERE attrelid = 'orders'::regclass AND attname = 'id'", 1),
            (f"SELECT max(attname) {columns} WHERE c.relname LIKE 'order_'", 1),
        ]:
            began = time.monotonic()
            equal(len(rows(connection, statement)), count, statement)
            took_s = time.monotonic() - began
            expect(took_s < 3, f"{statement} takes {took_s:.1f} s")


def cases(programs, absent):
    def with_program(name, work):
        if name not in programs:
            raise Skip(absent.get(name, "it is not installed"))
        work(programs[name])

    yield case("catalog", "functions, casts and Metabase's statements", statements)
    yield case("catalog", "asyncpg", asyncpg, "asyncpg", "0.32.0")
    if not is_quick:
        yield case("catalog", "ADBC", adbc, "ADBC", "1.13.0")
        yield case("catalog", "SQLAlchemy's inspector", sqlalchemy, "SQLAlchemy", "2.1.10")
        yield case("catalog", "every table and column", every_table)
        yield case("catalog", "psql's commands", lambda: with_program("psql", psql), "psql", "")
        yield case("catalog", "JDBC's metadata", lambda: with_program("jdbc", jdbc), "JDBC", "42.7.15")
        yield case("catalog", "Superset", lambda: with_program("superset", superset), "Superset", "6.1.0")
        yield case("catalog", "10,000 topics", many_topics)
