# SPDX-License-Identifier: Apache-2.0
"""Subscriptions, cursors, INSERT and queries for one key, with real clients."""

import base64
import contextlib
import datetime
import decimal
import io
import json
import os
import pty
import random
import select
import signal
import subprocess
import threading
import time
import urllib.request

import fastavro

from case import Skip, equal, expect, until
from jobs import kill, records
from served import PASSWORD, WAIT_S, Served, case, children, connect, failure, rows, shared
from workers import remote_worker

# `run.py --quick` leaves out the slow cases.
is_quick = False


def notices_of(connection):
    notices = []
    connection.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    return notices


@contextlib.contextmanager
def terminal(command, environment):
    """Runs a program on a terminal. Yields the process, and a function that waits for a text."""
    own, other = pty.openpty()
    process = subprocess.Popen(command, env={"PATH": os.environ["PATH"], **environment}, stdin=other, stdout=other, stderr=other)
    shown = bytearray()

    def await_text(text):
        while text.encode() not in shown:
            expect(select.select([own], [], [], WAIT_S)[0], f"{command} shows {text!r} after {shown}")
            shown.extend(os.read(own, 65536))

    try:
        yield process, await_text
    finally:
        process.kill()
        process.wait()
        os.close(own)
        os.close(other)


def is_ended_by_ctrl_c(process):
    """Between two fetches a cancellation meets no statement, as in PostgreSQL, so the user presses again."""
    process.send_signal(signal.SIGINT)
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(5)
    return process.returncode is not None


def live_at_a_terminal(programs, absent):
    if "psql" not in programs:
        raise Skip(absent.get("psql", "it is not installed"))
    with Served() as broker, broker.connect("guest") as writer:
        host, port = broker.sql_address.rsplit(":", 1)
        psql = [programs["psql"], "-X", "-P", "pager=off", "-h", host, "-p", port, "-U", "ann"]
        environment = {"PGPASSWORD": PASSWORD, "POLYLOG_API": broker.http_address, "POLYLOG_LOGIN": f"ann:{PASSWORD}"}
        commands = [
            [*psql, "-c", "COPY (SUBSCRIBE TO orders) TO STDOUT"],
            [*psql, "-v", "FETCH_COUNT=1", "-c", "SELECT city FROM orders EMIT CHANGES"],
            [Served.program, "sql", "SUBSCRIBE (SELECT city, count(*) FROM orders GROUP BY city)"],
        ]
        for number, command in enumerate(commands):
            with terminal(command, environment) as (process, await_text):
                await_text("Rome")
                writer.execute("INSERT INTO orders (city) VALUES (%s)", [f"new-{number}"])
                await_text(f"new-{number}")
                until(lambda: is_ended_by_ctrl_c(process), WAIT_S, f"Ctrl-C ends {command}")
                expect(process.returncode in (0, 1), f"{command} ends by itself: {process.returncode}")
        with terminal([*psql, "-c", "SUBSCRIBE orders"], environment) as (_, await_text):
            await_text("COPY (SUBSCRIBE ...) TO STDOUT")
        until(lambda: len(children(broker.worker_id)) == 1, WAIT_S, "each subscription ends with its client")


def subscriptions():
    with Served({"sql.query_ms_max": "3s"}) as broker, broker.connect() as reader, broker.connect("guest") as writer:
        notices = notices_of(reader)
        query = "SELECT city, count(*) FROM orders WHERE 10 / id >= %s GROUP BY city HAVING count(*) < 4 EMIT CHANGES"
        with contextlib.closing(reader.cursor().stream(query, [0])) as stream:
            equal(next(stream), ("upsert", "Bern", 3), "the first row")
            expect(any("skipped offset 0 of orders-0" in notice for notice in notices), f"the reject: {notices}")
            with broker.connect() as other:
                other.execute("SET statement_timeout = 3500")
                ending = failure(lambda: rows(other, "SUBSCRIBE orders"))[1]
                expect("time limit of 3.5 s" in ending, f"only the client's own limit ends a subscription: {ending}")
            writer.execute("INSERT INTO orders (id, city) VALUES (12, 'Bern')")
            equal(next(stream)[:2], ("delete", "Bern"), "the row that HAVING removes")
        with reader.transaction(), reader.cursor("fresh") as cursor:
            cursor.execute("SUBSCRIBE SELECT id FROM orders WITH (start = 'latest')")
            writer.execute("INSERT INTO orders (id) VALUES (13), (14), (15)")
            equal([cursor.fetchone(), cursor.fetchmany(2)], [(13,), [(14,), (15,)]], "the rows of a cursor")
        reader.pgconn.prepare(b"typed", b"SUBSCRIBE SELECT count(*) FROM orders WHERE id > $1")
        described = reader.pgconn.describe_prepared(b"typed")
        equal((described.param_type(0), described.fname(0), described.fname(1)), (20, b"_op", b"count"), "the description")
        equal(failure(lambda: rows(reader, "SUBSCRIBE salaries"))[0], "42501", "a foreign topic")
        strict = "SUBSCRIBE SELECT 1 / id FROM orders WITH (on_error = 'fail')"
        equal(failure(lambda: rows(reader, strict))[0], "22000", "on_error")
        equal(rows(writer, "SHOW TABLES"), [("orders", "topic"), ("salaries", "topic")], "the topics")


def copy_and_cursors():
    with shared().connect() as connection:
        query = "SELECT 'a,\"' || chr(9) || chr(92) AS a, '' AS b, NULL::text AS c"
        for options in ("", "(FORMAT binary)"):
            with connection.cursor().copy(f"COPY ({query}) TO STDOUT {options}") as copy:
                copy.set_types(["text"] * 3)
                equal(list(copy.rows()), [('a,"\t\\', "", None)], f"COPY {options}")
        with connection.cursor().copy(f"COPY ({query}) TO STDOUT WITH CSV HEADER") as copy:
            equal(b"".join(copy), b'a,b,c\n"a,""\t\\","",\n', "CSV")
        connection.execute("BEGIN; DECLARE brief CURSOR FOR SELECT 1 / id FROM orders")
        equal([failure(lambda: rows(connection, "FETCH brief"))[0] for _ in range(2)], ["22012"] * 2, "a failed cursor")
        connection.execute("DECLARE held CURSOR WITH HOLD FOR SELECT id FROM orders; COMMIT")
        equal([len(rows(connection, f"FETCH {count} FROM held")) for count in (5, "ALL", 1)], [5, 7, 0], "the fetches")
        equal(failure(lambda: rows(connection, "FETCH brief"))[0], "34000", "a cursor after its transaction")
        equal(failure(lambda: rows(connection, "FETCH BACKWARD 1 FROM held"))[0], "55000", "a fetch backward")


def rights():
    with Served() as broker:
        broker.operate("PUT", "topics/inbox", {"partition_count": 4})
        broker.operate("PUT", "users/viewer", {"password": PASSWORD, "roles": ["viewer"]})
        allow = {"user": "ann", "effect": "allow", "action": "write"}
        broker.operate("POST", "rules", {**allow, "resource": "topic", "prefix": "inbox"})
        spread = "INSERT INTO inbox (_key, n) SELECT _key, id FROM orders"
        with broker.connect() as ann, broker.connect("viewer") as viewer, broker.connect("guest") as guest:
            for _ in range(2):
                equal(ann.execute("INSERT INTO inbox (n) VALUES (1), (2)").rowcount, 2, "the rows of a mere writer")
            expect('"inbox.insert."' in failure(lambda: ann.execute(spread))[1], "the refusal names the missing right")
            equal(failure(lambda: viewer.execute("INSERT INTO inbox (n) VALUES (1)"))[0], "42501", "a viewer's INSERT")
            broker.operate("POST", "rules", {**allow, "resource": "transaction", "prefix": "inbox.insert."})
            for count in range(16, 50, 12):
                ann.execute(spread)
                equal(rows(guest, "SELECT count(*) FROM inbox"), [(count,)], "the rows right after the commit")

            guest.execute("CREATE VIEW orders_paid AS SELECT id FROM orders WHERE paid")
            guest.execute("CREATE VIEW orders_leak AS SELECT n FROM inbox")
            equal(rows(ann, "SELECT count(*) FROM orders_paid"), [(6,)], "another user's view")
            equal(failure(lambda: rows(ann, "SELECT * FROM orders_leak"))[0], "42501", "a view lends no right")
            replace = "CREATE OR REPLACE VIEW orders_paid AS SELECT id FROM orders"
            equal(failure(lambda: ann.execute(replace))[0], "42501", "the replacement of another user's view")
        broker.operate("POST", "sql/queries", {"statement": "INSERT INTO inbox (_value) VALUES ('a private body')"})
        until(lambda: "INSERT started" in broker.log() and "(_value) VALUES" in broker.log(), WAIT_S, "the audit lines")
        expect("private body" not in broker.log(), "no log holds a body")


def register(broker, topic, kind, text):
    broker.operate("PUT", f"topics/{topic}", {"partition_count": 1})
    headers = {"content-type": "application/json", "authorization": "Basic " + base64.b64encode(b"guest:guest").decode()}
    body = json.dumps({"schemaType": kind, "schema": text}).encode()
    request = urllib.request.Request(f"http://{broker.http_address}/registry/subjects/{topic}-value/versions", body, headers)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=WAIT_S) as answer:
        return b"\0" + json.load(answer)["id"].to_bytes(4, "big")


def schemas():
    columns = {
        "id": ("long", -(2**63)),
        "note": (["string", "null"], None),
        "size": ({"type": "enum", "name": "Size", "symbols": ["S", "L"]}, "L"),
        "price": ({"type": "bytes", "logicalType": "decimal", "precision": 22, "scale": 2}, decimal.Decimal("-12345678901234567890.10")),
        "at": ({"type": "long", "logicalType": "timestamp-millis"}, datetime.datetime(2026, 1, 15, 8, 0, 0, 250000, datetime.UTC)),
        "day": ({"type": "int", "logicalType": "date"}, datetime.date(1969, 7, 20)),
        "raw": ({"type": "fixed", "name": "Two", "size": 2}, b"\0\xff"),
        "ratio": ("float", 0.5),
        "counts": ({"type": "array", "items": "int"}, [1, -300]),
        "flags": ({"type": "map", "values": ["null", "boolean", "double"]}, {"a": True, "b": 1.5}),
    }
    fields = [{"name": name, "type": kind} for name, (kind, _) in columns.items()]
    schema = {"type": "record", "name": "Sale", "fields": [*fields, {"name": "via", "type": "string", "default": "web"}]}
    row = {name: value for name, (_, value) in columns.items()}
    with Served() as broker, broker.connect("guest") as connection:
        frame = register(broker, "sales", "AVRO", json.dumps(schema))
        insert = f"INSERT INTO sales VALUES ({', '.join(f'%({name})s' for name in row)})"
        given = {**row, "flags": json.dumps(row["flags"])}
        connection.execute(insert, given)
        for name, wrong in (("id", None), ("size", "XL"), ("raw", b"x")):
            expect(f"{name}: " in failure(lambda: connection.execute(insert, {**given, name: wrong}))[1], f"a wrong {name}")
        ((_, body),) = records(broker, "sales")
        equal((body[:5], fastavro.schemaless_reader(io.BytesIO(body[5:]), schema)), (frame, {**row, "via": "web"}), "Avro")

        frame = register(broker, "ages", "JSON", '{"type": "object", "properties": {"n": {"type": "integer", "minimum": 0}}}')
        equal(failure(lambda: connection.execute("INSERT INTO ages VALUES (1), (-1)"))[0], "22000", "a row against JSON Schema")
        connection.execute("INSERT INTO ages VALUES (%s)", ["2"])
        equal(records(broker, "ages"), [(None, frame + b'{"n":2}')], "JSON Schema")
        register(broker, "pings", "PROTOBUF", 'syntax = "proto3"; message Ping { int32 n = 1; }')
        expect("not Protobuf" in failure(lambda: connection.execute("INSERT INTO pings VALUES (1)"))[1], "Protobuf is refused")


def keys_under_changes():
    """Both halves of one query see the same offsets, so the index must give exactly the rows of the scan."""
    key_count = 2000
    stop = threading.Event()
    with Served() as broker, contextlib.ExitStack() as stack:
        broker.operate("PUT", "topics/clicks", {})
        with broker.connect("guest") as guest:
            guest.execute(f"INSERT INTO clicks (id) SELECT value FROM generate_series(1, {key_count})")
            query = "SELECT id, count(*) AS n FROM clicks GROUP BY id HAVING count(*) % 3 > 0"
            guest.execute(f"CREATE MATERIALIZED VIEW orders_seen WITH (epoch = '50 ms', partitions = 3) AS {query}")
            until(lambda: rows(guest, "SELECT count(*) FROM orders_seen") == [(key_count,)], WAIT_S, "the view is whole")

        def click():
            producer = broker.producer()
            while not stop.wait(0.005):
                producer.produce("clicks", json.dumps({"id": random.randrange(50)}))
            producer.flush(WAIT_S)

        clicker = threading.Thread(target=click)
        clicker.start()
        stack.callback(clicker.join)
        stack.callback(stop.set)
        _, remote = stack.enter_context(remote_worker(broker, f"ann:{PASSWORD}"))
        for address in [remote, *(node.ready["sql"] for node in broker.nodes)]:
            kill([child for node in broker.processes for worker in children(node.pid) for child in children(worker)])
            with connect(address) as ann:
                notices = notices_of(ann)
                indexed_count = 0
                deadline = time.monotonic() + WAIT_S
                while indexed_count < 10:
                    expect(time.monotonic() < deadline, f"the index answers at {address}: {notices}")
                    notices.clear()
                    half = "SELECT {0}, id, n, _offset FROM orders_seen WHERE {1} = ANY(%(keys)s)"
                    keys = {"keys": [*random.sample(range(50), 8), random.randrange(2 * key_count)]}
                    found = sorted(rows(ann, f"{half.format('true', 'id')} UNION ALL {half.format('false', 'abs(id)')}", keys))
                    equal([row[1:] for row in found if row[0]], [row[1:] for row in found if not row[0]], f"the rows of {keys}")
                    indexed_count += not any("scans" in notice for notice in notices)
                until(lambda: "indexed=true" in str(rows(ann, f"EXPLAIN {half.format('true', 'id')}", keys)), WAIT_S, "EXPLAIN shows the index")


def cases(programs, absent):
    yield case("prompt", "rows appear live at a terminal", lambda: live_at_a_terminal(programs, absent), "psql", "")
    yield case("prompt", "COPY and cursors", copy_and_cursors)
    yield case("prompt", "the rights of INSERT and of plain views", rights)
    yield case("prompt", "INSERT by a topic's schema", schemas)
    if not is_quick:
        yield case("prompt", "subscriptions beyond the time limit", subscriptions)
        yield case("prompt", "one key under changes and kills", keys_under_changes)
