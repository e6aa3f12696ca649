# SPDX-License-Identifier: Apache-2.0
"""DuckDB, PyIceberg and Spark read the tables of topics: from a folder, from a bucket, and through the REST catalog.

Owns: the records, which come from MQTT and from Confluent's Avro serializer. Must not know: how a table is written.
"""

import datetime
import decimal
import json
import os
import runpy
import subprocess
import urllib.error
import urllib.request

import cluster
import served
from broker import Broker, Served
from case import Case, Skip, equal, expect, until
from node_process import DIRECT

DEMO = os.path.join(os.path.dirname(__file__), "..", "..", "docs", "user", "table_demo.py")
WAIT_S = 90
DAY_MS = 86_400_000
ORDER = [
    {"name": "id", "type": "int"},
    {"name": "price", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}},
    {"name": "tags", "type": {"type": "array", "items": "string"}},
    {"name": "stock", "type": {"type": "map", "values": "long"}},
    {"name": "buyer", "type": {"type": "record", "name": "Buyer", "fields": [{"name": "city", "type": "string"}]}},
]
LATER_ORDER = [{"name": "id", "type": "long"}, *ORDER[1:], {"name": "note", "type": ["null", "string"], "default": None}]


class Lake:
    """A broker with a worker, and the readers' ways to its tables."""

    def __init__(self, endpoint=None):
        settings = {"sql.program": served.program()}
        self.properties, self.secret = {}, None
        self.broker = Broker(settings) if endpoint is None else self.on_bucket(settings, endpoint)
        self.node = self.broker.nodes[0]
        self.catalog_url = f"http://{self.broker.http_address}/iceberg"

    def on_bucket(self, settings, endpoint):
        self.properties = {"s3.endpoint": endpoint, "s3.region": "us-east-1"}
        self.properties |= {"s3.access-key-id": cluster.KEY, "s3.secret-access-key": cluster.SECRET}
        self.secret = f"KEY_ID '{cluster.KEY}', SECRET '{cluster.SECRET}', ENDPOINT '{endpoint.removeprefix('http://')}'"
        settings |= {"tables.url": f"s3://{cluster.BUCKET}/lake-{os.getpid()}", "bucket.endpoint": endpoint}
        environment = {"AWS_ACCESS_KEY_ID": cluster.KEY, "AWS_SECRET_ACCESS_KEY": cluster.SECRET, "NO_PROXY": "127.0.0.0/8"}
        return Broker(settings, environment=environment)

    def command(self, *words):
        place = {"POLYLOG_DATA_DIR": self.node.data_dir, "POLYLOG_API": self.broker.http_address, "POLYLOG_SERVER": self.broker.address}
        done = subprocess.run([Broker.program, *words], env=place, capture_output=True, text=True, timeout=WAIT_S, check=False)
        expect(done.returncode == 0, lambda: f"polylog {' '.join(words)}: {done.stderr}")
        return done.stdout.strip()

    def enable(self, topic):
        return self.node.operate("PUT", f"topics/{topic}/table", {})["definition"]["plan"]

    def await_rows(self, topic, count):
        def job():
            return self.node.operate("GET", f"topics/{topic}/table")

        until(lambda: (job()["status"] or {}).get("records_out") == count, WAIT_S, lambda: f"{count} rows: {job()}")

    def reader(self, name, prefix):
        """Makes a user without any tag who may read the topics with this prefix, and returns a token."""
        self.node.operate("PUT", f"users/{name}", {"password": served.PASSWORD})
        self.node.operate("POST", "rules", {"user": name, "effect": "allow", "action": "read", "resource": "topic", "prefix": prefix})
        return self.command("user", "token", name, "lake")

    def duckdb(self, token):
        connection = runpy.run_path(DEMO)["connect"]()
        if self.secret:
            connection.execute(f"CREATE SECRET (TYPE s3, {self.secret}, URL_STYLE 'path', USE_SSL false)")
        options = f"TYPE iceberg, ENDPOINT '{self.catalog_url}', TOKEN '{token}'"
        connection.execute(f"ATTACH '' AS lake ({options}{', ACCESS_DELEGATION_MODE none' if self.secret else ''})")
        return connection

    def pyiceberg(self, **login):
        from pyiceberg.catalog.rest import RestCatalog

        return RestCatalog("lake", uri=self.catalog_url, **login, **self.properties)

    def every_reading(self, topic, location, token, columns):
        """Yields each reader's name, and its rows in the order of their offsets."""
        from pyiceberg.table import StaticTable

        connection = self.duckdb(token)
        for source in (f"iceberg_scan('{location.removeprefix('file://')}')", f"lake.default.{topic}"):
            rows = connection.execute(f"SELECT {', '.join(columns)} FROM {source} ORDER BY _offset").fetchall()
            yield f"DuckDB from {source}", rows
        tables = {"its folder": StaticTable.from_metadata(location, self.properties)}
        tables["the catalog"] = self.pyiceberg(token=token).load_table(f"default.{topic}")
        for name, table in tables.items():
            rows = table.scan().to_arrow().sort_by("_offset").to_pylist(maps_as_pydicts="strict")
            yield f"PyIceberg from {name}", [tuple(row[column] for column in columns) for row in rows]


def publish(lake, bodies):
    from paho.mqtt import publish as mqtt

    host, port = lake.broker.served_at("mqtt").rsplit(":", 1)
    mqtt.multiple([{"topic": "home/hall", "payload": body, "qos": 1} for body in bodies], host, int(port), "sensor")


def readings(lake):
    """Each batch is a commit. The second turns an integer column into floats, and adds a column."""
    lake.command("mqtt", "record", "home/#", "--to", "home")
    location, token = lake.enable("home"), lake.reader("analyst", "home")
    publish(lake, ['{"celsius": 19}', '{"celsius": 20}'])
    lake.await_rows("home", 2)
    publish(lake, ['{"celsius": 20.5, "battery": 80}', b"\xff\x00"])
    lake.await_rows("home", 4)
    wanted = [(19.0, None, '{"celsius": 19}'), (20.0, None, '{"celsius": 20}')]
    wanted += [(20.5, 80, '{"celsius": 20.5, "battery": 80}'), (None, None, "\\xff00")]
    columns = ["celsius", "battery", "_value", "_key", "_error"]
    for reader, rows in lake.every_reading("home", location, token, columns):
        equal([row[:3] for row in rows], wanted, reader)
        equal([(row[3], bool(row[4])) for row in rows], [("sensor", bad) for bad in (0, 0, 0, 1)], reader)


def write_orders(lake):
    """Two commits with two schemas, each over two days. Returns the location."""
    from confluent_kafka import Producer
    from confluent_kafka.schema_registry import SchemaRegistryClient
    from confluent_kafka.schema_registry.avro import AvroSerializer
    from confluent_kafka.serialization import MessageField, SerializationContext

    lake.node.operate("PUT", "topics/orders", {"partition_count": 1, "settings": {"retention.ms": "-1"}})
    location = lake.enable("orders")
    registry = SchemaRegistryClient({"url": f"http://{lake.broker.http_address}/registry", "basic.auth.user.info": "guest:guest"})
    producer = Producer({"bootstrap.servers": lake.broker.address})
    for batch, fields in enumerate([ORDER, LATER_ORDER]):
        serializer = AvroSerializer(registry, json.dumps({"type": "record", "name": "Order", "fields": fields}))
        for number in range(batch * 2, batch * 2 + 2):
            order = {"id": number, "price": decimal.Decimal("1.25") * number, "tags": ["new"], "stock": {"a": number}}
            value = serializer({**order, "buyer": {"city": "Bern"}, "note": "rush"}, SerializationContext("orders", MessageField.VALUE))
            producer.produce("orders", value, timestamp=(20_000 + number % 2) * DAY_MS)
        equal(producer.flush(WAIT_S), 0, "the unsent records")
        lake.await_rows("orders", batch * 2 + 2)
    return location


def orders(lake):
    location, token = write_orders(lake), lake.reader("clerk", "orders")
    wanted = [(n, decimal.Decimal("1.25") * n, ["new"], {"a": n}, {"city": "Bern"}, "rush" if n > 1 else None) for n in range(4)]
    for reader, rows in lake.every_reading("orders", location, token, ["id", "price", "tags", "stock", "buyer", "note"]):
        equal(rows, wanted, reader)
    table = lake.pyiceberg(token=token).load_table("default.orders")
    second_day = datetime.datetime.fromtimestamp(20_001 * 86_400, datetime.UTC).isoformat()
    equal(len(list(table.scan(row_filter=f"_timestamp >= '{second_day}'").plan_files())), 2, "the files of one day")
    equal(len(list(table.scan(row_filter="id = 3").plan_files())), 1, "the files that can hold one id")


def rights(lake):
    from pyiceberg.exceptions import NoSuchTableError

    def status(method, path, token):
        headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})
        try:
            with DIRECT.open(urllib.request.Request(f"{lake.catalog_url}/v1/{path}", headers=headers, method=method)) as answer:
                return answer.status
        except urllib.error.HTTPError as error:
            return error.code

    lake.node.operate("PUT", "namespaces/other", {})
    token = lake.reader("outsider", "home")
    catalog = lake.pyiceberg(auth={"type": "basic", "basic": {"username": "outsider", "password": served.PASSWORD}})
    equal(catalog.list_namespaces(), [("default",)], "the namespaces")
    equal(catalog.list_tables("default"), [("default", "home")], "the tables")
    equal([catalog.table_exists(f"default.{name}") for name in ("home", "orders", "none")], [True, False, False], "HEAD")
    try:
        catalog.load_table("default.orders")
        expect(False, "a table loads without the right to read its topic")
    except NoSuchTableError:
        pass
    equal(status("GET", "namespaces/default/tables/home", None), 401, "the status without a login")
    equal(status("GET", "namespaces/other/tables", token), 404, "the status of a foreign namespace")
    for method in ("POST", "DELETE"):
        equal(status(method, "namespaces/default/tables/home", token), 405, f"the status of {method}")


def in_folder():
    cluster.needs_one_node("a cluster keeps its tables in a bucket")
    lake = Lake()
    with lake.broker:
        readings(lake)
        orders(lake)
        rights(lake)


def in_bucket(minio):
    cluster.needs_one_node("the nodes of this run have a store of their own")
    lake = Lake(cluster.store(Served.scratch, minio))
    with lake.broker:
        readings(lake)
        equal(lake.command("sql", "SELECT sum(celsius) AS s FROM home", "--json").count("59.5"), 1, "the sum in SQL")
        expect("parquet" in lake.command("sql", "EXPLAIN SELECT sum(celsius) FROM home"), "SQL reads the bucket")


def spark(place):
    cluster.needs_one_node("a cluster keeps its tables in a bucket")
    lake = Lake()
    with lake.broker:
        arguments = [write_orders(lake), lake.catalog_url, lake.reader("clerk", "orders"), "orders"]
        path = os.pathsep.join([os.path.join(place, "classes"), os.path.join(place, "jars", "*")])
        options = ["-Xmx600m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "--add-opens=java.base/sun.nio.ch=ALL-UNNAMED"]
        command = ["java", *options, "--add-opens=java.base/java.nio=ALL-UNNAMED", "-cp", path, "SparkTable", *arguments]
        done = subprocess.run(command, cwd=Served.scratch, capture_output=True, text=True, timeout=600, check=False)
    expect(done.returncode == 0, lambda: f"Spark ends with {done.returncode}: {done.stderr[-3000:]}")
    wanted = [(n, 1.25 * n, {"a": n}, "Bern", "rush" if n > 1 else None, 0) for n in range(4)]
    for way in ("folder ", "catalog "):
        rows = [json.loads(line.removeprefix(way)) for line in done.stdout.splitlines() if line.startswith(way)]
        seen = [(row["id"], row["price"], row["stock"], row["buyer"]["city"], row.get("note"), row["_topic_partition"]) for row in rows]
        equal(sorted(seen, key=lambda row: row[0]), wanted, f"the rows from the {way}")


def cases(programs, absent):
    """The cases, for run.py. Both arguments map a client's name to a text."""

    def with_program(name, work):
        if name not in programs:
            raise Skip(absent.get(name, Skip.BY_DESIGN))
        work(programs[name])

    readers = "DuckDB 2.0.0, PyIceberg 0.12.0"
    for name, version, title, run in [
        ("folder", readers, "MQTT and Avro records, from a folder and through the catalog", in_folder),
        ("bucket", readers, "MQTT records, from a bucket and through the catalog", lambda: with_program("minio", in_bucket)),
        ("spark", "Spark 4.1.3", "Avro records, from a folder and through the catalog", lambda: with_program("spark", spark)),
    ]:
        yield Case(f"sql/tables/{name}", "tables", version, title, run, retries=False)
