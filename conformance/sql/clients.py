# SPDX-License-Identifier: Apache-2.0
"""PostgreSQL's clients with their default settings: psql, psycopg, JDBC, and the statements that Grafana sends."""

import datetime
import decimal
import os
import subprocess
import uuid

import psycopg

from case import Skip, equal, expect
from served import FIRST_MS, PASSWORD, WAIT_S, case, failure, rows, shared

START = datetime.datetime.fromtimestamp(FIRST_MS / 1000, datetime.UTC)
COLUMNS = {"id": "bigint", "city": "text", "amount": "double precision", "_timestamp": "timestamp with time zone"}


def psql(program):
    host, port = shared().sql_address.rsplit(":", 1)

    def run(*arguments, user="ann", password=PASSWORD):
        command = [program, "-X", "-A", "-t", "-v", "ON_ERROR_STOP=1", "-h", host, "-p", port, "-U", user, *arguments]
        environment = {"PATH": os.environ["PATH"], "PGPASSWORD": password}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=WAIT_S, check=False)
        equal((done.returncode, done.stderr), (0, ""), f"the end of psql {arguments}")
        return done.stdout.splitlines()

    equal(run("-c", r"\dt", "-c", r"\d"), ["public|orders|table|ann"] * 2, "the tables")
    described = dict(line.split("|")[:2] for line in run("-c", r"\d orders"))
    equal({name: described.get(name) for name in COLUMNS}, COLUMNS, "the columns")
    equal([line.split("|")[:3] for line in run("-c", r"\l")], [["/", "ann", "UTF8"]], "the databases")
    verbose = run("-c", r"\dt+", "-c", r"\l+", "-c", r"\d+ orders")
    equal([line.split("|")[0] for line in verbose[:3]], ["public", "/", "id"], "the verbose lists")
    equal(run("-c", r"\dn"), ["public|ann"], "the schemas")
    script = "SELECT ';' /* ; */; SELECT $a$;$a$ -- ;\n; SELECT _timestamp, paid, amount FROM orders WHERE id = 1"
    equal(run("-c", script), [";", ";", "2026-01-01 00:00:30+00|f|1.5"], "several statements in one text")
    for database in ([], ["-d", "postgres"], ["-d", "polylog"], ["-d", "/"]):
        seen = run(*database, "-c", "SELECT current_database(), current_user", user="guest", password="guest")
        equal(seen, ["/|guest"], f"the namespace for {database}")


def values():
    moment = datetime.datetime(2026, 2, 3, 4, 5, 6, 789_000)
    samples = [
        *(None, True, 7, -(2**40), 1.5, float("inf"), "it's \\ 雪", b"\x00\xff"),
        *map(decimal.Decimal, ("-12345.678", "0.0001", "10000", "123456789012345678901234567890.12")),
        *(moment, moment.replace(tzinfo=datetime.UTC), moment.date(), moment.time(), datetime.date(1969, 12, 31)),
        *(datetime.timedelta(days=2, seconds=3723, microseconds=500), [1, None, 3], [1.5], [moment.date()]),
    ]
    select = "SELECT " + ", ".join(["%MARK"] * len(samples))
    with shared().connect() as connection:
        for mark, binary in (("t", False), ("b", True)):
            (seen,) = rows(connection, select.replace("MARK", mark), samples, binary=binary)
            for got, sent in zip(seen, samples, strict=True):
                equal(got, sent, f"a value sent as %{mark}")
            texts, name = ["a b", 'c"\\', "", None, "NULL"], uuid.uuid4()
            seen = rows(connection, f"SELECT %{mark}::text[], %{mark}", [texts, name], binary=binary)
            equal(seen, [(texts, str(name))], "texts in an array, and a UUID")
            nested = "SELECT named_struct('a', [1, 2], 'b', 1.50::decimal(5, 2)), [[1], [2]], row_number() OVER ()"
            equal(rows(connection, nested, binary=binary), [({"a": [1, 2], "b": "1.50"}, [[1], [2]], 1)], "nested values")


def parameters():
    with shared().connect(autocommit=False) as connection:
        # psycopg prepares a statement at its sixth use.
        for number in range(7):
            seen = rows(connection, "SELECT id FROM orders WHERE _offset = %s AND city <> %s", [number, "'; --"])
            equal(seen, [(number,)], "the order")
        statement = "SELECT id FROM orders WHERE city = ANY(%s) AND _timestamp >= %s AND id < %s ORDER BY id LIMIT %s"
        seen = rows(connection, statement, [["Bern", "Oslo"], START + datetime.timedelta(minutes=1), "10", 3])
        equal(seen, [(3,), (4,), (6,)], "the orders")
        equal(connection.info.transaction_status, psycopg.pq.TransactionStatus.INTRANS, "the status")
        connection.rollback()
        with connection.pipeline():
            cursors = [connection.execute("SELECT %s + 1", [number]) for number in range(3)]
        equal([cursor.fetchall() for cursor in cursors], [[(1,)], [(2,)], [(3,)]], "a pipeline")
        cursor = connection.execute("SELECT city, count(*), 1, 1 FROM orders GROUP BY city ORDER BY count, city")
        equal([column.name for column in cursor.description], ["city", "count", "?column?", "?column?"], "the names")
        equal(cursor.fetchone(), ("Bern", 4, 1, 1), "the first group")
        seen = rows(connection, "SELECT DISTINCT lower(city), id / 100::int FROM orders ORDER BY lower(city) DESC LIMIT 1")
        equal(seen, [("rome", 0)], "a distinct expression as the sort key")


def settings_and_errors():
    with shared().connect() as connection:
        connection.execute("SET application_name = 'report'; SET extra_float_digits TO 3; SET TIME ZONE 'UTC'")
        equal(rows(connection, "SHOW application_name"), [("report",)], "the setting")
        connection.execute("DISCARD ALL")
        equal(rows(connection, "SELECT current_setting('application_name')"), [("",)], "the setting after DISCARD")
        expect(rows(connection, "SELECT version()")[0][0].startswith("PostgreSQL 14.0 (Polylog "), "the version")
        for statement, code, words in [
            ("SELEC 1", "42601", "SELEC"),
            ("SELECT * FROM orders2", "42P01", "no topic orders2"),
            ("SELECT nothing FROM orders", "42703", "nothing"),
            ("SELECT nothing()", "42883", "nothing"),
            ("SELECT 1 / (id - 3) FROM orders", "22012", "Division by zero"),
            ("SELECT 'x'::int", "22P02", "'x'"),
            ("SET TIME ZONE 'Europe/Zurich'", "55P02", "always UTC"),
            ("SHOW nothing", "42704", "SHOW ALL"),
        ]:
            seen, message = failure(lambda: rows(connection, statement))
            expect(seen == code and words in message and "DataFusion" not in message, f"{statement}: {seen} {message}")
        equal(rows(connection, "SELECT 1"), [(1,)], "the session after the errors")


def grafana():
    on_path = """quote_ident(table_schema) IN (
        SELECT CASE WHEN trim(s[i]) = '"$user"' THEN user ELSE trim(s[i]) END
        FROM generate_series(
            array_lower(string_to_array(current_setting('search_path'), ','), 1),
            array_upper(string_to_array(current_setting('search_path'), ','), 1)
        ) AS i, string_to_array(current_setting('search_path'), ',') s)"""
    tables = f"""SELECT CASE WHEN {on_path} THEN quote_ident(table_name)
        ELSE quote_ident(table_schema) || '.' || quote_ident(table_name) END AS "table"
        FROM information_schema.tables WHERE quote_ident(table_schema) NOT IN ('information_schema', 'pg_catalog')
        ORDER BY CASE WHEN {on_path} THEN 0 ELSE 1 END, 1"""
    columns = f"""SELECT quote_ident(column_name) AS "column", data_type AS "type" FROM information_schema.columns
        WHERE CASE WHEN array_length(parse_ident('orders'), 1) = 2
        THEN quote_ident(table_schema) = (parse_ident('orders'))[1] AND quote_ident(table_name) = (parse_ident('orders'))[2]
        ELSE quote_ident(table_name) = 'orders' AND {on_path} END;"""
    panel = """SELECT floor(extract(epoch from _timestamp)/60)*60 AS "time", avg(amount) FROM orders
        WHERE _timestamp BETWEEN '2026-01-01T00:01:00Z' AND '2026-01-01T00:02:59.999Z' GROUP BY 1 ORDER BY 1"""
    with shared().connect() as connection:
        equal(connection.execute("-- ping").pgresult.status, psycopg.pq.ExecStatus.EMPTY_QUERY, "the ping")
        equal(rows(connection, "SELECT current_setting('server_version_num')::int/100 as version"), [(1400,)], "the version")
        equal(rows(connection, "SELECT extversion FROM pg_extension WHERE extname = 'timescaledb'"), [], "the extensions")
        equal(rows(connection, tables), [("orders",)], "the tables")
        seen = dict(rows(connection, columns))
        equal({name: seen.get(name) for name in COLUMNS}, COLUMNS, "the columns")
        equal(rows(connection, panel), [(FIRST_MS / 1000 + 60, 3.0), (FIRST_MS / 1000 + 120, 5.0)], "the panel")


def sqlalchemy():
    columns = """SELECT a.attname, CASE WHEN (a.attidentity != '') THEN (SELECT json_build_object('start', s.seqstart)
        FROM pg_catalog.pg_sequence s WHERE s.seqrelid = a.attrelid) ELSE NULL END AS identity_options
        FROM pg_catalog.pg_class c LEFT JOIN pg_catalog.pg_attribute a ON c.oid = a.attrelid
        WHERE c.relname IN ('orders') ORDER BY a.attnum LIMIT 1"""
    keys = """SELECT con.conrelid, min(con.ord) AS ord FROM (SELECT c.conrelid, generate_subscripts(c.conkey, 1) AS ord
        FROM pg_catalog.pg_constraint c) AS con GROUP BY con.conrelid"""
    options = "SELECT c.reloptions, current_setting('default_table_access_method') FROM pg_catalog.pg_class c"
    with shared().connect() as connection:
        equal(psycopg.types.TypeInfo.fetch(connection, "hstore"), None, "the type that each connection looks for")
        equal(rows(connection, columns), [("id", None)], "the first column")
        equal(rows(connection, keys), [], "the keys")
        equal(rows(connection, options), [(None, "heap")], "the options")


def jdbc(folder):
    url = f"jdbc:postgresql://{shared().sql_address}/"
    command = ["java", "-XX:TieredStopAtLevel=1", "-Duser.timezone=Asia/Tokyo", "-cp", f"{folder}/classes:{folder}/jars/*"]
    environment = {**os.environ, "PGPASSWORD": PASSWORD}
    done = subprocess.run([*command, "Jdbc", url, "ann"], env=environment, capture_output=True, text=True, timeout=WAIT_S, check=False)
    expect(done.returncode == 0, lambda: f"the client ends with {done.returncode}: {done.stderr[-3000:]}")


def cases(programs, absent):
    def with_program(name, work):
        if name not in programs:
            raise Skip(absent.get(name, "it is not installed"))
        work(programs[name])

    yield case("clients", "psql", lambda: with_program("psql", psql), "psql", "")
    yield case("clients", "psycopg values", values)
    yield case("clients", "psycopg parameters", parameters)
    yield case("clients", "psycopg settings and errors", settings_and_errors)
    yield case("clients", "Grafana's statements", grafana)
    yield case("clients", "SQLAlchemy's statements", sqlalchemy)
    yield case("clients", "JDBC", lambda: with_program("jdbc", jdbc), "JDBC", "42.7.15")
