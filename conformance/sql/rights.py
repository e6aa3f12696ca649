# SPDX-License-Identifier: Apache-2.0
"""A query runs with its user's rights and quotas, and sees committed records only."""

import time

from case import equal, expect
from served import PASSWORD, WAIT_S, Served, case, failure, rows, shared


def own_topics_only():
    broker = shared()
    expect("Login failed" in failure(lambda: broker.connect(password="wrong"))[1], "a wrong password is refused")
    expect("no permission" in failure(lambda: broker.connect(dbname="elsewhere"))[1], "a foreign database is refused")
    with broker.connect() as connection:
        hidden, missing = (failure(lambda: rows(connection, f"SELECT * FROM {name}")) for name in ("salaries", "unknowns"))
        equal((hidden[0], hidden[1].replace("salaries", "unknowns")), missing, "the error for a foreign topic")
        for statement in (
            "SELECT relname FROM pg_class",
            "SELECT tablename FROM pg_catalog.pg_tables",
            "SELECT table_name FROM information_schema.tables",
            "SELECT DISTINCT table_name FROM information_schema.columns",
        ):
            equal(rows(connection, statement), [("orders",)], statement)
        equal(rows(connection, "SELECT 1 FROM pg_attribute WHERE attname = 'secret_column'"), [], "foreign columns")


def namespaces_quotas_and_transactions():
    with Served() as broker:
        # A namespace with the user's name wins over the user's own namespace.
        broker.add_user("bob", read="orders")
        broker.operate("PUT", "namespaces/bob", {})
        broker.operate("PUT", "permissions/bob?namespace=bob", {"configure": "", "write": "", "read": ".*"})
        with broker.connect("bob", password=PASSWORD) as connection:
            equal(rows(connection, "SELECT current_database(), count(*) FROM pg_tables"), [("bob", 0)], "the namespace")

        broker.operate("PUT", "topics/orders.paid", {})
        producer = broker.producer(**{"transactional.id": "paying"})
        producer.init_transactions(WAIT_S)
        for fate, end in (("aborted", producer.abort_transaction), ("committed", producer.commit_transaction), ("open", None)):
            producer.begin_transaction()
            producer.produce("orders.paid", f'{{"fate": "{fate}"}}', partition=0)
            equal(producer.flush(WAIT_S), 0, "the unsent records")
            if end:
                end(WAIT_S)
        with broker.connect() as connection:
            equal(rows(connection, 'SELECT fate FROM "orders.paid"'), [("committed",)], "the visible records")
        producer.abort_transaction(WAIT_S)

        broker.operate("PUT", "topics/orders.large", {})
        producer = broker.producer()
        for _ in range(3):
            producer.produce("orders.large", b"x" * 900_000, partition=0)
            equal(producer.flush(WAIT_S), 0, "the unsent records")
        broker.operate("POST", "quotas", {"user": "ann", "limits": {"out_bytes_per_s": 1000}})
        statement = 'SELECT sum(length(_value)) FROM "orders.large"'
        with broker.connect("guest") as connection:
            began = time.monotonic()
            equal(rows(connection, statement), [(2_700_000,)], "the sum without a quota")
            unlimited_ms = round((time.monotonic() - began) * 1000)
        with broker.connect() as connection:
            connection.execute(f"SET statement_timeout = {1000 + 2 * unlimited_ms}")
            equal(failure(lambda: rows(connection, statement))[0], "57014", "the end of a query under a quota")


def cases(programs, absent):
    yield case("rights", "a user sees only its topics", own_topics_only)
    yield case("rights", "namespaces, quotas and committed records", namespaces_quotas_and_transactions)
