# SPDX-License-Identifier: Apache-2.0
"""Jobs and queries over tables, through a real broker. The property test of the operators is `continuous::changes`."""

import json

from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient

from case import equal, expect, until
from jobs import figure, records
from prompt import notices_of
from served import FIRST_MS, WAIT_S, Served, case, failure, rows
from workers import job


def write(broker, topic, changes, partition=0):
    producer = broker.producer()
    for key, body in changes:
        producer.produce(topic, json.dumps(body) if isinstance(body, dict) else body, key, partition)
    equal(producer.flush(WAIT_S), 0, "the unsent records")


def becomes(connection, statement, expected):
    until(lambda: rows(connection, statement) == expected, WAIT_S, lambda: f"{statement} gives {rows(connection, statement)}")


def views_on_views():
    with Served() as broker, broker.connect("guest") as connection:
        broker.operate("PUT", "topics/orders_open", {"partition_count": 2, "settings": {"cleanup.policy": "compact"}})
        write(broker, "orders_open", [(str(key), {"city": "ab"[key % 2], "cents": 10**key}) for key in range(4)])
        connection.execute("CREATE MATERIALIZED VIEW cities AS SELECT city, sum(cents) AS cents FROM orders_open GROUP BY city")
        connection.execute("CREATE MATERIALIZED VIEW best AS SELECT * FROM cities ORDER BY cents DESC NULLS LAST LIMIT 1")
        connection.execute("CREATE MATERIALIZED VIEW names AS SELECT city FROM orders_open")
        becomes(connection, "SELECT city, cents FROM best", [("b", 1010)])
        # The keys move to another partition, as they do when a topic grows.
        write(broker, "orders_open", [("3", None), ("1", {"city": "a", "cents": 20})], partition=1)
        becomes(connection, "SELECT city, cents FROM best", [("a", 121)])
        becomes(connection, "SELECT city FROM names", [("a",)] * 3)
        with broker.connect("ann") as reader:
            equal(rows(reader, "SELECT count(*), sum(cents) FROM orders_open"), [(3, 121)], "the rows for a user who may only read")
        write(broker, "orders_open", [("2", "no JSON")])
        becomes(connection, "SELECT city, cents FROM best", [("a", 21)])
        equal(rows(connection, "SELECT key FROM cities.errors"), [("2",)], "the bad record")
        becomes(connection, "SELECT city FROM names ORDER BY 1", rows(connection, "SELECT city FROM orders_open ORDER BY 1"))


def inserts_beside_a_producer():
    with Served() as broker, broker.connect("guest") as connection:
        notices = notices_of(connection)
        broker.operate("PUT", "topics/stock", {"partition_count": 4})
        keys = ["[1]", "1", *"abcdefgh"]
        write(broker, "stock", [(key, {"id": key, "box": {"n": 1}}) for key in keys], partition=-1)
        equal(failure(lambda: connection.execute("INSERT INTO stock (box) VALUES (ROW(2))"))[0], "42703", "a struct without names")
        connection.execute("INSERT INTO stock (_key, _value) SELECT _key, NULL FROM stock WHERE id <> '1'")
        equal(rows(connection, "SELECT DISTINCT count(DISTINCT _partition) FROM stock GROUP BY _key"), [(1,)], "the partitions of a key")
        connection.execute("CREATE SOURCE stock (id TEXT PRIMARY KEY)")
        equal(rows(connection, "SELECT id FROM stock"), [("1",)], "the row without a tombstone")
        broker.operate("PUT", "topics/placed", {"partition_count": 4})
        write(broker, "placed", [(key, {"n": 1}) for key in keys])
        connection.execute("INSERT INTO placed (_key, n) VALUES ('a', 2)")
        equal(sum("follow no one hash" in notice for notice in notices), 1, f"the warnings among {notices}")


def incomplete_views():
    with Served() as broker, broker.connect("guest") as connection:
        broker.operate("PUT", "topics/stock", {"partition_count": 1})
        write(broker, "stock", [(str(key), {"id": key}) for key in range(3)])
        admin = AdminClient({"bootstrap.servers": broker.address, "log_level": 0})
        for deletion in admin.delete_records([TopicPartition("stock", 0, 1)]).values():
            deletion.result(WAIT_S)
        connection.execute("CREATE SOURCE stock (id BIGINT PRIMARY KEY)")
        connection.execute("CREATE MATERIALIZED VIEW ids AS SELECT id FROM stock EMIT CHANGES")
        connection.execute("CREATE MATERIALIZED VIEW total AS SELECT sum(id - (id - id)) AS n FROM stock")
        becomes(connection, "SELECT n FROM total", [(3,)])
        connection.execute("CREATE OR REPLACE MATERIALIZED VIEW total AS SELECT sum(id - id - id) AS n FROM stock")
        becomes(connection, "SELECT n FROM total", [(-3,)])
        becomes(connection, "SELECT count(*) FROM ids", [(2,)])
        producer = broker.producer()
        producer.produce("stock", '{"id": 9}', "9", headers={"ce_hops": "99"})
        producer.flush(WAIT_S)
        for words in "lost its oldest records", "Rows may be stale":
            until(lambda: words in str(job(broker, "ids")), WAIT_S, lambda: job(broker, "ids"))


def missed_tombstone():
    with Served() as broker, broker.connect("guest") as connection:
        eager = {"delete.retention.ms": "1", "segment.ms": "100", "max.compaction.lag.ms": "100", "min.cleanable.dirty.ratio": "0"}
        broker.operate("PUT", "topics/stock", {"partition_count": 1, "settings": {"cleanup.policy": "compact", **eager}})
        write(broker, "stock", [("gone", {"n": 1}), ("kept", {"n": 2})])
        connection.execute("CREATE MATERIALIZED VIEW total AS SELECT sum(n) AS n FROM stock")
        becomes(connection, "SELECT n FROM total", [(3,)])
        connection.execute("ALTER MATERIALIZED VIEW total PAUSE")
        # A paused job runs until its worker's next heartbeat, so take its transactional id away.
        broker.producer(**{"transactional.id": "total.job"}).init_transactions(WAIT_S)
        write(broker, "stock", [("gone", None)])

        def is_forgotten():
            write(broker, "stock", [("kept", {"n": 2})])
            return b"gone" not in dict(records(broker, "stock"))

        until(is_forgotten, WAIT_S, "compaction removes the tombstone")
        connection.execute("ALTER MATERIALIZED VIEW total RESUME")
        until(lambda: job(broker, "total")["state"] == "failed", WAIT_S, lambda: job(broker, "total"))
        expect("delete.retention.ms" in job(broker, "total")["reason"], "the job names the setting")
        connection.execute("ALTER MATERIALIZED VIEW total REPLAY")
        becomes(connection, "SELECT n FROM total", [(2,)])


def backlog_beside_an_empty_partition():
    with Served() as broker, broker.connect("guest") as connection:
        broker.operate("PUT", "topics/visits", {"partition_count": 2})
        write(broker, "visits", [(None, {"who": f"{n:01000}", "meta": {"at": FIRST_MS + 1000 * n}}) for n in range(12_000)])
        connection.execute("CREATE SOURCE visits (who TEXT, meta STRUCT<at TIMESTAMP>, WATERMARK FOR meta.at AS meta.at)")
        connection.execute("CREATE SINK users AS SELECT count(DISTINCT who) AS n FROM TUMBLE(visits, meta.at, INTERVAL '1' MINUTE) GROUP BY window_end")

        def is_done():
            state = job(broker, "users")
            expect(figure(state, "state_bytes") < 5_000_000, f"windows close while the job reads 12 MB: {state}")
            return figure(state, "records_out") == 199

        until(is_done, WAIT_S, lambda: job(broker, "users"))


def cases(programs, absent):
    yield case("changes", "views on views follow a compacted topic", views_on_views)
    yield case("changes", "a job that has missed a tombstone stops", missed_tombstone)
    yield case("changes", "a backlog beside an empty partition", backlog_beside_an_empty_partition)
    yield case("changes", "INSERT follows the partitions of librdkafka", inserts_beside_a_producer)
    yield case("changes", "a view says what it lacks", incomplete_views)
