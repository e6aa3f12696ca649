# SPDX-License-Identifier: Apache-2.0
"""Queries and jobs answer each line of dialect.txt as a real PostgreSQL does, or give an error.

Values are compared as the texts that a client gets. Numbers are compared by value, since an Arrow column has one scale.
"""

import collections
import decimal
import json
import os
import re

import psycopg

from case import equal, expect, until
from jobs import await_state
from postgres import Postgres
from served import WAIT_S, Served, case, rows
from workers import job

ONE = {
    "i INT": 7,
    "n INT": -7,
    "zero INT": 0,
    "no_int INT": None,
    "big BIGINT": 2**63 - 1,
    "f FLOAT8": 2.5,
    "whole FLOAT8": 20.0,
    "r REAL": 1.7,
    "d DECIMAL(10, 2)": 19.99,
    "s TEXT": "Hello World",
    "u TEXT": "Ärger €l",
    "no_text TEXT": None,
    "yes BOOLEAN": True,
    "ts TIMESTAMPTZ": "2026-03-15T14:05:09.678901Z",
    "dt DATE": "2026-01-31",
    "list INT[]": [3, 1, 2],
    "doc JSON": {"a": 1, "b": {"c": "x"}, "l": [10, "y"], "z": None},
}
MANY = {
    "id INT": [1, 2, 3, 4, 5, 6],
    "g TEXT": ["a", "a", "a", "b", "b", None],
    "v INT": [10, 10, None, None, 25, 2],
    "x FLOAT8": [1.5, -2.5, 0.25, 8.0, None, 3.5],
    "price DECIMAL(10, 2)": [19.99, 0.01, 5.5, 7.0, 1.25, 0.02],
}
TABLES = {"one": {column: [value] for column, value in ONE.items()}, "many": MANY}
NUMBER_OIDS = {20, 21, 23, 700, 701, 1700}
NUMBER_ARRAY_OIDS = {1005, 1007, 1016, 1021, 1022, 1231}
COLUMNS_PER_QUERY = 16
COLUMNS_PER_JOB = 150

Line = collections.namedtuple("Line", "ours theirs is_refused")
Failed = collections.namedtuple("Failed", "code message")


def lines():
    with open(os.path.join(os.path.dirname(__file__), "dialect.txt"), encoding="utf-8") as file:
        texts = [text for text in file.read().splitlines() if text and not text.startswith("#")]
    for text in texts:
        ours, _, theirs = text.removeprefix("refused: ").partition(" <=> ")
        yield Line(ours, theirs or ours, text.startswith("refused: "))


def is_query(text):
    return text.startswith(("SELECT ", "WITH ", "VALUES "))


def fill(broker, ours, theirs):
    producer = broker.producer()
    for name, columns in TABLES.items():
        broker.operate("PUT", f"topics/{name}", {})
        ours.execute(f"CREATE SOURCE {name} ({', '.join(columns)})")
        theirs.execute(f"CREATE TABLE {name} ({', '.join(columns)})")
        for values in zip(*columns.values()):
            record = json.dumps({column.split()[0]: value for column, value in zip(columns, values)})
            producer.produce(name, record, partition=0)
            theirs.execute(f"INSERT INTO {name} SELECT * FROM json_populate_record(NULL::{name}, %s)", [record])
    equal(producer.flush(WAIT_S), 0, "the unsent records")


def value(text, oid):
    if text is None:
        return None
    if oid in NUMBER_ARRAY_OIDS:
        return [value(item, 1700) for item in text[1:-1].split(b",")]
    return decimal.Decimal(text.decode()) if oid in NUMBER_OIDS and text[-1:].isdigit() else text.decode()


def answer(connection, text):
    try:
        result = connection.execute(text if is_query(text) else f"SELECT {text} FROM one").pgresult
    except psycopg.Error as error:
        return Failed(error.sqlstate, str(error))
    found = [[value(result.get_value(row, at), result.ftype(at)) for at in range(result.nfields)] for row in range(result.ntuples)]
    if not re.search(r"ORDER BY [^)]*$", text):
        found.sort(key=lambda row: [(type(each).__name__, each) for each in row])
    return found


def answers(connection, texts):
    """Asks for many expressions in one query, which saves most of the time. After an error, each half tries again."""
    found = answer(connection, ", ".join(texts))
    if len(texts) == 1:
        return [found]
    if isinstance(found, Failed):
        return answers(connection, texts[: len(texts) // 2]) + answers(connection, texts[len(texts) // 2 :])
    return [[[cell]] for cell in found[0]]


def compare(table, ours, theirs):
    """Each line with the answers of Polylog and of PostgreSQL."""
    wanted = {line: answer(theirs, line.theirs) for line in table}
    plain = [line for line in table if not (is_query(line.ours) or line.is_refused or isinstance(wanted[line], Failed))]
    seen = {line: answer(ours, line.ours) for line in table if line not in plain}
    for start in range(0, len(plain), COLUMNS_PER_QUERY):
        part = plain[start : start + COLUMNS_PER_QUERY]
        seen.update(zip(part, answers(ours, [line.ours for line in part])))
    return [(line, seen[line], wanted[line]) for line in table]


def same(ours, theirs):
    if isinstance(ours, list) and isinstance(theirs, list):
        return len(ours) == len(theirs) and all(map(same, ours, theirs))
    if isinstance(ours, decimal.Decimal) and isinstance(theirs, decimal.Decimal):
        # A fraction that PostgreSQL had to round, such as a third, must agree in 14 digits. Any other number is exact.
        is_rounded = len(theirs.normalize().as_tuple().digits) >= 15 and theirs != theirs.to_integral_value()
        return abs(ours - theirs) <= (abs(theirs).scaleb(-14) if is_rounded else 0)
    return ours == theirs


def agrees(line, ours, theirs):
    if not isinstance(ours, Failed):
        return not line.is_refused and same(ours, theirs)
    is_clear = ours.code not in (None, "XX000")
    return is_clear and line.is_refused != isinstance(theirs, Failed)


def queries():
    table = list(lines())
    with Postgres() as server, server.connect() as theirs, Served() as broker, broker.connect("guest") as ours:
        fill(broker, ours, theirs)
        results = compare(table, ours, theirs)
    wrong = [f"{line.ours}: {seen}, and PostgreSQL {wanted}" for line, seen, wanted in results if not agrees(line, seen, wanted)]
    expect(not wrong, "\n".join(wrong))
    refused = sum(line.is_refused for line in table)
    answered = sum(not isinstance(seen, Failed) for _, seen, _ in results)
    expect(answered >= max(500, 9 * refused), f"{answered} lines answer, and {refused} are refused")
    return {"lines": len(table), "answered": answered, "refused": refused}


def job_row(connection, name, expressions):
    """The texts that a sink writes for the one record, or None if the record goes to the errors topic."""
    columns = ", ".join(f"({text})::text AS c{at}" for at, text in enumerate(expressions))
    connection.execute(f"CREATE SINK {name} WITH (epoch = '50 ms') AS SELECT {columns} FROM one")
    written = f"SELECT _value FROM {name} UNION ALL SELECT NULL FROM {name}.errors"
    [(body,)] = until(lambda: rows(connection, written), WAIT_S, f"{name} handles its record")
    connection.execute(f"DROP SINK {name}")
    return body and [json.loads(body).get(f"c{at}") for at in range(len(expressions))]


def jobs():
    wrong = []
    with Postgres() as server, server.connect() as theirs, Served() as broker, broker.connect("guest") as ours:
        fill(broker, ours, theirs)
        table = [line for line in lines() if not is_query(line.ours) and not line.is_refused]
        table = [line for line in table if not isinstance(answer(theirs, line.theirs), Failed)]
        for start in range(0, len(table), COLUMNS_PER_JOB):
            part = table[start : start + COLUMNS_PER_JOB]
            texts = job_row(ours, f"part{start}", [line.ours for line in part])
            expect(texts, lambda: f"a job fails: {rows(ours, f'SELECT _value FROM part{start}.errors')}")
            for line, text in zip(part, texts):
                result = theirs.execute(f"SELECT {line.theirs}, ({line.theirs})::text FROM one").pgresult
                wanted = value(result.get_value(0, 1), result.ftype(0))
                if not same(value(None if text is None else text.encode(), result.ftype(0)), wanted):
                    wrong.append(f"{line.ours}: {text}, and PostgreSQL {wanted}")
        for number, text in enumerate(["f / zero", "(f * 1e20)::bigint", "to_date(s, 'YYYY')"]):
            equal(job_row(ours, f"bad{number}", [text]), None, f"the result of {text}")
    expect(not wrong, "\n".join(wrong))
    return {"expressions": len(table)}


def changed_types():
    with Served() as broker, broker.connect("guest") as connection:
        connection.execute("CREATE SINK net AS SELECT id * 0.9::float8 AS price FROM orders")
        # Version 0.2.0 stored the same columns for the query without the cast.
        definition = json.loads(json.dumps(job(broker, "net")["definition"]).replace("::float8", ""))
        connection.execute("DROP SINK net")
        broker.operate("PUT", "sql/objects/net", definition)
        reason = await_state(broker, "net", "failed")["reason"]
        expect('"price" DOUBLE' in reason and "DECIMAL" in reason, f"the reason: {reason}")


def cases(_programs, _absent):
    return [
        case("dialect", "a query gives PostgreSQL's answer or an error", queries),
        case("dialect", "a job gives PostgreSQL's answer", jobs),
        case("dialect", "a stored job stops if its columns would change", changed_types),
    ]
