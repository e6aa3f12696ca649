# SPDX-License-Identifier: Apache-2.0
"""Sets up Superset in $SUPERSET_HOME, and sends it the requests of its pages. The argument is the database's URL.

Runs in Superset's own environment. The last line of the output holds the answers as JSON.
"""

import json
import os
import secrets
import sys

os.environ["SUPERSET_SECRET_KEY"] = secrets.token_hex()

from superset import appbuilder, db, security_manager
from superset.app import create_app

app = create_app()
app.config["WTF_CSRF_ENABLED"] = False
password = secrets.token_hex()
with app.app_context():
    # The models give the same tables as the migrations, in a fraction of their time.
    security_manager.user_model.metadata.create_all(db.engine)
    appbuilder.add_permissions(update_perms=True)
    security_manager.sync_role_definitions()
    security_manager.add_user("admin", "A", "B", "admin@example.com", security_manager.find_role("Admin"), password)
    db.session.commit()
client = app.test_client()
headers = {}


def call(path, body=None):
    answer = client.open(f"/api/v1/{path}", method="POST" if body else "GET", json=body, headers=headers)
    assert answer.status_code < 300, f"{path}: {answer.status} {answer.text}"
    return answer.json


def chart(grain):
    axis = {"columnType": "BASE_AXIS", "expressionType": "SQL", "sqlExpression": "_timestamp", "label": "_timestamp", "timeGrain": grain}
    total = {"expressionType": "SIMPLE", "aggregate": "SUM", "column": {"column_name": "amount"}, "label": "total"}
    period = {"col": "_timestamp", "op": "TEMPORAL_RANGE", "val": "2026-01-01T00:01:00 : 2026-01-01T00:05:30"}
    query = {"columns": [axis], "metrics": [total], "filters": [period], "orderby": [[total, False]]}
    (result,) = call("chart/data", {"datasource": {"id": dataset, "type": "table"}, "queries": [query]})["result"]
    return [[row["_timestamp"], row["total"]] for row in result["data"]]


token = call("security/login", {"username": "admin", "password": password, "provider": "db"})["access_token"]
headers["Authorization"] = f"Bearer {token}"
database = call("database/", {"database_name": "Polylog", "sqlalchemy_uri": sys.argv[1]})["id"]
dataset = call("dataset/", {"database": database, "schema": "public", "table_name": "orders"})["id"]
described = call(f"dataset/{dataset}")["result"]
statement = "SELECT city, count(*) AS n FROM orders GROUP BY city ORDER BY city"
seen = {
    "tables": sorted(table["value"] for table in call(f"database/{database}/tables/?q=(schema_name:public)")["result"]),
    "preview": [column["longType"] for column in call(f"database/{database}/table_metadata/?schema=public&name=orders_keyed")["columns"]],
    "columns": {column["column_name"]: column["type"] for column in described["columns"]},
    "charts": {grain: chart(grain) for grain, _ in described["time_grain_sqla"]},
    "lab": call("sqllab/execute/", {"database_id": database, "schema": "public", "sql": statement})["data"],
}
print(json.dumps(seen))
