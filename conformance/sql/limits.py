# SPDX-License-Identifier: Apache-2.0
"""No statement and no client hurts the broker or another session. Each limit ends with an error that names the limit."""

import concurrent.futures
import contextlib
import glob
import os
import random
import shutil
import signal
import socket
import struct

from case import equal, expect, until
from cluster import needs_one_node
from served import ENDLESS, WAIT_S, Served, case, children, dial, failure, rows, shared, status

STARTUP = struct.pack("!ii", 18, 3 << 16) + b"user\0ann\0\0"
# Sorts rows of 1 KB.
SORT = "SELECT repeat('x', 1000) || value AS text FROM generate_series(1, {}) ORDER BY value % 1000, text"


@contextlib.contextmanager
def bystander(broker):
    """Another session is in the middle of a result during the block. That session, the worker and the broker go on."""
    worker_id = broker.worker_id
    statement = "SELECT value, repeat('x', 10000) FROM generate_series(1, 1000)"
    with broker.connect("guest") as other, contextlib.closing(other.cursor().stream(statement)) as stream:
        equal(next(stream)[0], 1, "the bystander's first row")
        yield
        equal([row[0] for row in stream], list(range(2, 1001)), "the bystander's other rows")
        equal(rows(other, "SELECT count(*) FROM orders"), [(12,)], "the bystander's next query")
    equal(broker.worker_id, worker_id, "the worker's process")


def session_of(broker, user="ann"):
    """A connection, and the id of its process."""
    before = set(children(broker.worker_id))
    connection = broker.connect(user)
    (process_id,) = set(children(broker.worker_id)) - before
    return connection, process_id


def await_work(process_id, since):
    """Waits until the process has computed for 0.2 s more than `since` says."""
    until(lambda: int(status(process_id)[11]) >= since + 20, WAIT_S, "the query runs")


def fails(connection, statement, code, words):
    seen, message = failure(lambda: rows(connection, statement))
    expect(seen == code and words in message, f"{statement:.60}: {seen} {message:.300}")


def hostile_statements():
    broker = shared()
    target = os.path.join(broker.data_dir, "copied.csv")
    with bystander(broker):
        with broker.connect() as connection:
            for statement, code, words in [
                ("SELECT 1" + "+1" * 50_000, "54000", "64 KiB"),
                ("SELECT 1" + "::int" * 20_000, "54000", "64 KiB"),
                ("SELECT 1" + " UNION ALL SELECT 1" * 5000, "54000", "64 KiB"),
                (f"SELECT '{'x' * (5 << 20)}'", "54000", "4 MiB"),
                ("SELECT repeat('x', 40000000)", "54000", "32 MiB"),
                (f"COPY (SELECT 1) TO '{target}'", "42501", "no files"),
                (f"EXPLAIN ANALYZE COPY (SELECT 1) TO '{target}'", "0A000", "not supported"),
                ("CREATE EXTERNAL TABLE x STORED AS CSV LOCATION '/etc/passwd'", "0A000", ""),
                ("SELECT * FROM 'orders/../../../../../etc/passwd'", "42P01", "no topic"),
                ("SELECT 1 AS a INTO x", "0A000", "not supported"),
                ("INSERT INTO orders (id) VALUES (1)", "42501", "right to write"),
                ("DELETE FROM orders", "25006", "never change"),
                ("SET datafusion.runtime.memory_limit = '100G'", "42501", "engine"),
                ("SELECT 9223372036854775807 + 1", "22003", "out of range"),
            ]:
                fails(connection, statement, code, words)
            equal(rows(connection, "SELECT 1"), [(1,)], "the session after the refusals")
        expect(not os.path.exists(target), "COPY writes no file")
        with broker.connect() as connection:
            fails(connection, "SELECT length(repeat('x', 1500000000))", "53200", "memory limit of 1 GiB")
        # These statements fit the limit on text. The build decides whether stack, memory or time runs out first.
        endless = [
            "SELECT 1" + "+1" * 30_000,
            "SELECT 1" + "::int" * 13_000,
            "SELECT 1" + " UNION ALL SELECT 1" * 3400,
            "SELECT length(lpad('x', 2000000000, 'y'))",
        ]
        with concurrent.futures.ThreadPoolExecutor(len(endless)) as pool:
            list(pool.map(ends_at_a_limit, endless))


def ends_at_a_limit(statement):
    with shared().connect() as connection:
        connection.execute("SET statement_timeout = 500")
        code, message = failure(lambda: rows(connection, statement))
    expect(code in ("53200", "54001", "57014") and "limit" in message, f"{statement:.40}: {code} {message}")


def cancellation():
    broker = shared()
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        connection, process_id = session_of(broker)
        since = int(status(process_id)[11])
        running = pool.submit(failure, lambda: rows(connection, ENDLESS))
        await_work(process_id, since)
        with dial(broker.sql_address) as stranger:
            stranger.sendall(struct.pack("!iiii", 16, 80877102, connection.info.backend_pid, 0))
            equal(stranger.recv(1), b"", "the answer to a wrong key")
        await_work(process_id, int(status(process_id)[11]))
        connection.cancel_safe()
        equal(running.result(WAIT_S)[0], "57014", "the cancelled query")
        equal(rows(connection, "SELECT 1"), [(1,)], "the session after a cancellation")

        # A stopped process stands for a function that never returns.
        since = int(status(process_id)[11])
        running = pool.submit(failure, lambda: rows(connection, ENDLESS))
        await_work(process_id, since)
        os.kill(process_id, signal.SIGSTOP)
        until(lambda: status(process_id)[0] == "T", WAIT_S, "the process stops")
        connection.cancel_safe()
        code, message = running.result(WAIT_S)
        expect(code == "57014" and "ended the session" in message, f"the stuck query: {code} {message}")
        equal(status(process_id), None, "the stuck process")

    connection, process_id = session_of(broker)
    since = int(status(process_id)[11])
    connection.pgconn.send_query(ENDLESS.encode())
    await_work(process_id, since)
    connection.close()
    until(lambda: not status(process_id), WAIT_S, "the query ends with its socket")


def hostile_bytes():
    broker, chance = shared(), random.Random(35)

    def answer_to(link, data):
        with link, contextlib.suppress(OSError):
            link.sendall(data)
            link.shutdown(socket.SHUT_WR)
            return link.makefile("rb").read()
        return b""

    with bystander(broker):
        for data in (b"\xff\xff\xff\xff", b"\x7f\xff\xff\xff", b"\0\0\0\0", b"\0\0\0\4", STARTUP + b"p\x7f\xff\xff\xff"):
            expect(b"C08P01" in answer_to(dial(broker.sql_address), data), f"{data} is a violation")
        for _ in range(200):
            data = bytearray(chance.choice([STARTUP, struct.pack("!ii", 8, 80877103) * 3, b"GET / HTTP/1.1\r\n\r\n"]))
            data[chance.randrange(len(data))] = chance.randrange(256)
            answer_to(dial(broker.sql_address), data)

        # A flood of silent connections evicts its own oldest connections, and not the connection of another address.
        with contextlib.ExitStack() as stack:
            patient = stack.enter_context(dial(broker.sql_address))
            flood = [stack.enter_context(dial(broker.sql_address, source_address=("127.0.0.2", 0))) for _ in range(300)]
            flood[0].settimeout(10)
            equal(flood[0].recv(1), b"", "the oldest connection of the flood")
            patient.sendall(STARTUP)
            equal(patient.recv(1), b"R", "the answer to another address")

        # After a login, every malformed message gets an error, and the session answers each Sync.
        with broker.connect() as connection, socket.socket(fileno=os.dup(connection.fileno())) as link:
            link.settimeout(WAIT_S)
            bind = b"\0\0" + struct.pack("!hhhi", 1, 1, 1, 8) + bytes(8) + b"\0\0"
            script = []
            for _ in range(60):
                oid = chance.choice([16, 20, 701, 1016, 1082, 1083, 1184, 1186, 1700, 2950])
                good = [(b"P", b"\0SELECT $1\0" + struct.pack("!hi", 1, oid)), (b"B", bind), (b"D", b"P\0"), (b"E", bytes(5))]
                hit = chance.randrange(len(good))
                for position, (tag, body) in enumerate(good):
                    body = bytearray(body)
                    if position == hit:
                        body[chance.randrange(len(body))] = chance.choice([0, 1, 127, 128, 255])
                    script.append(tag + struct.pack("!i", len(body) + 4) + body)
                script.append(b"S\0\0\0\4")
            answer = answer_until_end(link, b"".join(script) + b"?\0\0\0\4")
            equal(answer.count(b"Z\0\0\0\5I"), 60, "the answers to Sync")
            expect(b"FATAL" in answer and b"CXX000" not in answer, f"an orderly end: {answer[-300:]}")


def answer_until_end(link, data):
    link.sendall(data)
    with link.makefile("rb") as answers:
        return answers.read()


def small_worker():
    needs_one_node("a node of a cluster keeps its spill files outside its data directory")
    settings = {"sql.sessions_max": 4, "sql.child_memory_bytes_max": "320MiB", "sql.spill_bytes_max": "1MiB"}
    with Served({**settings, "sql.query_ms_max": "1h"}) as broker:
        with contextlib.ExitStack() as stack:
            for _ in range(3):
                stack.enter_context(broker.connect())
            expect("its share" in failure(broker.connect)[1], "one user does not get the last session")
            stack.enter_context(broker.connect("guest"))
            expect("limit of 4 sessions" in failure(lambda: broker.connect("guest"))[1], "a full worker refuses")

        connection, process_id = session_of(broker)
        with open(f"/proc/{process_id}/limits", encoding="ascii") as file:
            limits = {line[:25].strip(): line[25:].split()[:2] for line in file}
        equal((limits["Max data size"], limits["Max core file size"]), ([str(320 << 20)] * 2, ["0"] * 2), "the limits")
        equal(int(status(process_id)[16]), min(19, os.nice(0) + 19), "the priority")
        with open(f"/proc/{process_id}/oom_score_adj", encoding="ascii") as file:
            equal(file.read(), "1000\n", "the score for the kernel's killer")
        fails(connection, SORT.format(400_000), "53100", "1 MiB for spill files")

        def folders():
            return glob.glob(f"{broker.nodes[0].data_dir}/sql-scratch/*")

        expect(folders(), "the session has a folder")
        os.kill(process_id, signal.SIGKILL)
        expect("a kill" in failure(lambda: rows(connection, "SELECT 1"))[1], "the client hears of the kill")
        until(lambda: not folders(), WAIT_S, "the spill files go with their session")

        # A sparse file stands for spills that have taken nine tenths of the disk.
        connection, _ = session_of(broker)
        fails(connection, SORT.format(400_000), "53100", "1 MiB for spill files")
        with open(f"{folders()[0]}/spill", "wb") as file:
            file.truncate(9 * shutil.disk_usage(file.name).free)
        until(lambda: not folders(), WAIT_S, "a session ends beyond its user's share of the disk")
        expect("share of the free disk" in failure(lambda: rows(connection, "SELECT 1"))[1], "the client hears why")

        # Children end with the worker, and the worker ends with the broker.
        connection, process_id = session_of(broker)
        worker_id = broker.worker_id
        broker.kill()
        until(lambda: not status(process_id) and not status(worker_id), WAIT_S, "the worker and its child end")


def budget_and_time():
    with Served({"sql.memory_bytes_max": "200MiB", "sql.query_ms_max": "1h"}) as broker, bystander(broker):
        with broker.connect() as connection:
            fails(connection, SORT.format(400_000), "53200", "memory limit of 200 MiB")
    with Served({"sql.query_ms_max": "500ms"}) as broker, broker.connect() as connection:
        fails(connection, ENDLESS, "57014", "time limit of 0.5 s")


def cases(programs, absent):
    yield case("limits", "hostile statements", hostile_statements)
    yield case("limits", "cancellation", cancellation)
    yield case("limits", "hostile bytes", hostile_bytes)
    yield case("limits", "sessions, spill files and kills", small_worker)
    yield case("limits", "the worker's memory and the time limit", budget_and_time)
