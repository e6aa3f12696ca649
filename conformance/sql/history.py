# SPDX-License-Identifier: Apache-2.0
"""An Iceberg table holds the latest row of each key, and gives jobs the records that the log has lost."""

import json
import os
import random

import confluent_kafka

import cluster
from case import equal, expect, until
from jobs import consume, figure, kill
from served import FIRST_MS, WAIT_S, await_port, case, children, connect, failure, rows
from tables import DAY_MS, Lake
from workers import job

is_quick = False


class History(Lake):
    """The topic `t` with three partitions."""

    def __init__(self):
        cluster.needs_one_node("a cluster keeps its tables in a bucket")
        super().__init__()
        self.node.operate("PUT", "topics/t", {"partition_count": 3, "settings": {"retention.ms": "-1"}})
        self.producer = confluent_kafka.Producer({"bootstrap.servers": self.broker.address, "log_level": 0})
        self.count = 0
        await_port(self.node.ready["sql"])

    def sql(self, statement, user="guest"):
        with connect(self.node.ready["sql"], user) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else None

    def write(self, records):
        """Takes the number that chooses the partition, the key, the body and the time of each record."""
        for number, key, body, time_ms in records:
            self.producer.produce("t", body and json.dumps(body), key and json.dumps(key), number % 3, timestamp=time_ms)
            self.count += 1
            if self.count % 50_000 == 0:
                self.producer.flush(WAIT_S)
        equal(self.producer.flush(WAIT_S), 0, "the unsent records")

    def write_events(self, count):
        """Event n happens n seconds after the start, and the records' own times alternate between two days."""
        numbers = range(self.count, self.count + count)
        self.write((n, None, {"n": n, "ts": FIRST_MS + 1000 * n}, FIRST_MS + n % 2 * DAY_MS + n) for n in numbers)

    def trim(self):
        self.node.operate("POST", "topics/t/trim", {"before": {"anchor": "end"}})

    def archive(self):
        self.await_rows("t", self.count)
        self.trim()

    def kill_jobs(self):
        (worker_id,) = children(self.broker.processes[0].pid)
        kill(children(worker_id))

    def await_result(self, name, columns, wanted):
        with connect(self.node.ready["sql"], "guest") as connection:
            query = f"SELECT {columns} FROM {name} ORDER BY 1"
            until(lambda: rows(connection, query) == wanted, WAIT_S, lambda: (rows(connection, query)[:9], job(self.broker, name)))

    def await_failure(self, path, words):
        def state():
            return self.node.operate("GET", path)

        until(lambda: state()["state"] == "failed", WAIT_S, state)
        expect(words in state()["reason"], state)

    def pause(self, view):
        (worker_id,) = children(self.broker.processes[0].pid)
        self.sql(f"ALTER MATERIALIZED VIEW {view} PAUSE")
        until(lambda: len(children(worker_id)) == 1, WAIT_S, "only the table has a process")


def old_events():
    lake = History()
    with lake.broker:
        lake.enable("t")
        lake.write_events(30_000)
        lake.archive()
        lake.write_events(1)
        lake.sql("CREATE MATERIALIZED VIEW counted AS SELECT count(*) AS c FROM t")
        lake.await_result("counted", "c", [(30_001,)])
        equal(lake.sql("SELECT count(*) FROM t"), [(30_001,)], "the query")
        lake.reader("analyst", "t")
        late = "SUBSCRIBE (SELECT n FROM t WHERE _partition = 0 LIMIT 2) WITH (start = '2026-01-02T00:00:09Z')"
        equal(lake.sql(late, "analyst"), [(9003,), (9006,)], "a subscription from a time")


def kills():
    lake = History()
    with lake.broker:
        lake.sql("CREATE SOURCE t (n BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts - INTERVAL '1' SECOND)")
        lake.enable("t")
        lake.write_events(300_000)
        lake.archive()
        lake.write_events(30)
        windows = "SELECT sum(n) AS total FROM TUMBLE(t, ts, INTERVAL '100' SECOND) GROUP BY window_start, window_end"
        lake.sql(f"CREATE SINK sums WITH (epoch = '50 ms') AS {windows}")
        with connect(lake.node.ready["sql"], "guest") as connection:
            until(lambda: rows(connection, "SELECT 1 FROM sums LIMIT 1"), WAIT_S, lambda: job(lake.broker, "sums"))
        lake.kill_jobs()
        expect(lake.sql("SELECT count(*) FROM sums")[0][0] < 3000, "the kill meets the job inside the history")
        until(lambda: figure(job(lake.broker, "sums"), "records_in") == lake.count, WAIT_S, lambda: job(lake.broker, "sums"))
        wanted = [sum(range(first, first + 100)) for first in range(0, 300_000, 100)]
        equal(sorted(int(row["total"]) for row in consume(lake.broker, "sums")), wanted, "each window once")
        equal(figure(job(lake.broker, "sums"), "late_records"), 0, "the late records")


def unreachable():
    lake = History()
    with lake.broker:
        folder = lake.enable("t").removeprefix("file://")
        lake.write_events(9)
        lake.sql("CREATE MATERIALIZED VIEW counted AS SELECT count(*) AS c FROM t")
        lake.await_result("counted", "c", [(9,)])
        lake.pause("counted")
        lake.write_events(9)
        lake.archive()
        os.rename(f"{folder}/data", f"{folder}/away")
        lake.sql("ALTER MATERIALIZED VIEW counted RESUME")
        lake.await_failure("sql/objects/counted", "are only in")
        equal(failure(lambda: lake.sql("SUBSCRIBE t"))[0], "58030", "a subscription without the files")
        os.rename(f"{folder}/away", f"{folder}/data")
        lake.sql("ALTER MATERIALIZED VIEW counted RESUME")
        lake.await_result("counted", "c", [(18,)])

        lake.pause("counted")
        lake.command("topic", "table", "pause", "t")
        (worker_id,) = children(lake.broker.processes[0].pid)
        until(lambda: not children(worker_id), WAIT_S, "no job runs")
        lake.write_events(9)
        lake.trim()
        lake.command("topic", "table", "resume", "t")
        lake.await_failure("topics/t/table", "dropped 9 offsets")
        lake.sql("ALTER MATERIALIZED VIEW counted RESUME")
        lake.await_failure("sql/objects/counted", "offset 6 of t-0")


def latest_rows(rounds):
    """Debezium's events on a topic with retention. The third round makes `n` a float, which rewrites the files."""
    lake = History()
    model = {}
    chance = random.Random(1)

    def changes(number):
        for _ in range(2000 if number == 0 else 60):
            key = {"id": chance.randrange(500)}
            time_ms = FIRST_MS + chance.randrange(2) * DAY_MS
            if chance.random() < 0.2:
                model.pop(key["id"], None)
                yield key["id"], key, {"op": "d", "before": key, "after": None, "source": {}}, time_ms
                yield key["id"], key, None, time_ms
            else:
                model[key["id"]] = n = chance.randrange(1000) + (0.5 if number >= 2 else 0)
                yield key["id"], key, {"op": "u", "before": None, "after": {**key, "n": n}, "source": {}}, time_ms

    with lake.broker:
        location = lake.enable("t")
        token = lake.reader("analyst", "t")
        for number in range(rounds):
            lake.write(changes(number))
            if number in (3, 10):
                lake.kill_jobs()
            lake.await_rows("t", lake.count)
            if number % 2 == 1:
                for reader, found in lake.every_reading("t", location, token, ["id", "n"]):
                    equal(sorted(found), sorted(model.items()), f"{reader} in round {number}")
        equal(lake.duckdb(token).execute("SELECT count(*) FROM lake.default.t").fetchall(), [(len(model),)], "DuckDB's count")
        equal(lake.pyiceberg(token=token).load_table("default.t").scan().count(), len(model), "PyIceberg's count")
        lake.trim()
        equal(lake.sql("SELECT id, n FROM t ORDER BY 1"), sorted(model.items()), "a query with an empty log")
        lake.write(changes(rounds))
        equal(lake.sql("SELECT id, n FROM t ORDER BY 1"), sorted(model.items()), "a query over the table and the log")
        lake.sql("CREATE MATERIALIZED VIEW twin AS SELECT id, n FROM t")
        lake.await_result("twin", "id, n", sorted(model.items()))
        if is_quick:
            return

        location = lake.enable("twin")
        lake.write(changes(rounds))

        def is_current():
            return all(sorted(found) == sorted(model.items()) for _, found in lake.every_reading("twin", location, token, ["id", "n"]))

        until(lambda: figure(lake.node.operate("GET", "topics/twin/table"), "records_out"), WAIT_S, "the view's table has rows")
        until(is_current, WAIT_S, "the view's table has the latest rows")


def compacted():
    lake = History()
    with lake.broker:
        lake.node.operate("PATCH", "topics/t", {"settings": {"cleanup.policy": "compact"}})
        lake.write((n % 10, [n % 10], {"n": n} if n < 4999 else None, FIRST_MS) for n in range(5000))
        location = lake.enable("t")
        token = lake.reader("analyst", "t")
        lake.await_rows("t", 5000)
        table = lake.pyiceberg(token=token).load_table("default.t")
        until(lambda: table.refresh().current_snapshot().summary["total-records"] == "10", WAIT_S, "the files have each key once")
        for reader, found in lake.every_reading("t", location, token, ["n"]):
            equal(sorted(found), [(n,) for n in range(4990, 4999)], reader)


def changed_key():
    lake = History()
    with lake.broker:
        lake.sql("CREATE SOURCE t (a INT PRIMARY KEY, b INT)")
        location = lake.enable("t")
        lake.write((0, None, body, FIRST_MS) for body in [{"a": 1, "b": 1}, {"a": 1, "b": 2}, {"b": 3}])
        lake.await_rows("t", 3)
        lake.sql("DROP SOURCE t")
        lake.sql("CREATE SOURCE t (a INT, b INT PRIMARY KEY)")
        lake.write([(0, None, {"a": 2, "b": 2}, FIRST_MS)])
        lake.await_failure("topics/t/table", "the primary key has changed")
        for reader, found in lake.every_reading("t", location, lake.reader("analyst", "t"), ["a", "b"]):
            equal(found, [(1, 2)], reader)


def cases(_programs, _absent):
    yield case("history", "jobs read the events that the log has lost", old_events)
    yield case("history", "DuckDB and PyIceberg read the latest rows", lambda: latest_rows(2 if is_quick else 12))
    if is_quick:
        return
    yield case("history", "windows over the history are exact through a kill", kills)
    yield case("history", "a job resumes in the table, or says why it cannot", unreachable)
    yield case("history", "a table stops when its key changes", changed_key)
    yield case("history", "the table of a compacted topic purges superseded rows", compacted)
