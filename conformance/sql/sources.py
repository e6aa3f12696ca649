# SPDX-License-Identifier: Apache-2.0
"""The columns, key and envelope that a topic or a source gets, and the notices about every guess."""

import json

from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient

from case import equal, expect
from served import WAIT_S, Served, case, failure, rows

COMPACTED = {"cleanup.policy": "compact"}


def fill(broker, topic, bodies, settings=None):
    broker.operate("PUT", f"topics/{topic}", {"partition_count": 1, "settings": settings or {}})
    producer = broker.producer()
    for body in bodies:
        producer.produce(topic, json.dumps(body), '{"id": 1}')
    equal(producer.flush(WAIT_S), 0, "the unsent records")


def noticed(connection, statement, *parts, **options):
    """The rows of a statement that gives exactly one notice with each of the parts."""
    texts = []

    def note(notice):
        texts.append(notice.message_primary)

    connection.add_notice_handler(note)
    cursor = connection.execute(statement, **options)
    connection.remove_notice_handler(note)
    expect(len(texts) == len(parts) and all(part in text for part, text in zip(parts, texts)), f"{statement} gives {texts}")
    return cursor.description and cursor.fetchall()


def reading(connection, name):
    """The envelope, then the columns of the key."""
    described = rows(connection, f"DESCRIBE {name}")
    return [described[0][4], *(row[0] for row in described if row[3])]


def notices():
    with Served() as broker, broker.connect("guest") as connection:
        noticed(connection, "SELECT * FROM orders")
        fill(broker, "prices", [{"price": 19.99}] * 500 + [{"price": 20}] * 1000)
        equal(noticed(connection, "SELECT round(sum(price)) FROM prices", "a sample"), [(29995,)], "the sum")
        fill(broker, "middle", [{"n": 1}] * 300 + [{"n": 1.5, "rare": 1}] * 2 + [{"n": 1}] * 1000)
        for prepare in [False, True, True]:
            noticed(connection, "SELECT sum(n) FROM middle", "a sample", "offset 300 of partition 0, n: 1.5", "such as rare", prepare=prepare)
        noticed(connection, "CREATE SINK copied AS SELECT id FROM orders", "that a sample gave")
        noticed(connection, "CREATE SOURCE cut (amount DECIMAL(5, 0), id TIMESTAMP) WITH (topic = 'orders')")
        noticed(connection, "SELECT amount, id FROM cut", "amount lost digits", "unit of time was guessed")
        noticed(connection, "CREATE SOURCE IF NOT EXISTS cut (a INT)", "stays as it is")
        noticed(connection, "CREATE SOURCE latest (price DOUBLE) WITH (topic = 'prices', envelope = 'upsert')")
        admin = AdminClient({"bootstrap.servers": broker.address, "log_level": 0})
        for deletion in admin.delete_records([TopicPartition("prices", 0, 10)]).values():
            deletion.result(WAIT_S)
        noticed(connection, "SELECT price FROM latest", "lost its oldest records")
        fill(broker, "wide", [{f"c{number}": 1 for number in range(40)}])
        connection.execute(f"CREATE SOURCE wide ({', '.join(f'c{number} TIMESTAMP' for number in range(40))})")
        noticed(connection, "SELECT * FROM wide", *["guessed"] * 32, "more than 32 notices")


def envelopes():
    with Served() as broker, broker.connect("guest") as connection, broker.connect() as reader:
        fill(broker, "orders_now", [{"id": 1, "meta": {"At": "2026-01-15T08:00:00Z"}}], COMPACTED)
        fill(broker, "changes", [{"op": "c", "before": None, "after": {"id": 1, "n": 2}}] * 2 + ["a stray record"])
        connection.execute("CREATE SINK orders_count AS SELECT city, count(*) AS n FROM orders GROUP BY city")
        equal(reading(connection, "orders"), ["append"], "a topic")
        equal(reading(connection, "orders_now"), ["upsert", "_key"], "a compacted topic")
        equal(reading(connection, "changes"), ["debezium", "id"], "a topic of change events")
        equal(reading(reader, "orders_count")[0], "upsert", "a sink whose result changes")
        noticed(connection, "DESCRIBE changes", "Debezium's change events", "no Connect schemas")
        equal(reading(reader, "orders_now"), ["upsert", "_key"], "a compacted topic for a user who may only read")

        for number, (columns, options, wanted) in enumerate(
            [
                ("id INT", "'orders_now'", ["upsert", "_key"]),
                ("id INT", "'orders_now', envelope = 'append'", ["append"]),
                ("id INT PRIMARY KEY", "'orders'", ["upsert", "id"]),
                ("PRIMARY KEY (ID, city) NOT ENFORCED", "'orders'", ["upsert", "id", "city"]),
                ("ID INT, n INT", "'changes'", ["debezium", "ID"]),
                ("n INT", "'changes'", ["debezium", "_key"]),
                ("op TEXT", "'changes'", ["append"]),
                ("id INT PRIMARY KEY", "'orders', envelope = 'append'", "no primary key"),
                ("a INT PRIMARY KEY, b INT PRIMARY KEY", "'orders'", "only one primary key"),
                ("PRIMARY KEY (nothing)", "'orders'", "no column"),
                ("PRIMARY KEY (n)", "'changes'", "the primary key (id)"),
                ("*", "'orders', envelope = 'debezium'", "declare them"),
                ("WATERMARK FOR meta.other AS meta.other", "'orders_now'", "needs a time"),
            ]
        ):
            statement = f"CREATE SOURCE s{number} ({columns}) WITH (topic = {options})"
            if isinstance(wanted, str):
                _, message = failure(lambda: connection.execute(statement))
                expect(wanted in message, f"{statement}: {message}")
            else:
                connection.execute(statement)
                equal(reading(connection, f"s{number}"), wanted, statement)

        connection.execute("CREATE SOURCE timed (WATERMARK FOR meta.at AS meta.at - INTERVAL '1' SECOND) WITH (topic = 'orders_now')")
        definition = broker.nodes[0].operate("GET", "sql/objects/timed")["definition"]
        plan = json.loads(definition["plan"])
        equal([plan["event_time"]["column"], *plan["event_time"]["fields"]], ["meta", "At"], "the path of the event time")
        # Version 0.2.0 stored none of these.
        del plan["columns"]["envelope"], plan["columns"]["primary_key"], plan["event_time"]["fields"]
        broker.operate("PUT", "sql/objects/old?owner=guest", {**definition, "plan": json.dumps(plan)})
        equal(reading(connection, "old"), ["append"], "an old source")
        noticed(connection, "SELECT id FROM old", "older than envelopes")


def cases(programs, absent):
    yield case("sources", "every guess and cut reaches the client once", notices)
    yield case("sources", "topics and declarations decide the key and the envelope", envelopes)
