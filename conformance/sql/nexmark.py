# SPDX-License-Identifier: Apache-2.0
"""Nexmark, the auction benchmark of stream processors: its events, and its queries as jobs of Polylog and of Flink.

Owns: the three topics, and one text of each query, which both engines run.
Must not know: what a caller compares or measures.
Source: Tucker et al., "NEXMark: a benchmark for queries over data streams". The queries have the numbers of Flink's suite.

Each 50 events hold a person, three auctions and 46 bids. Events are out of order by less than the watermark's delay, so
neither engine meets a late record. The same arguments always give the same events.
"""

import concurrent.futures
import dataclasses
import functools
import os
import random
import subprocess
import time

from broker import Broker
from served import FIRST_MS

PARTITIONS = 4
DELAY_S = 4
DISORDER_MS = 3000
# The last record of each partition has this id and a much later time, and so closes every earlier window.
CLOSING_ID = -1
# The places of each topic's events among 50 events.
PLACES = {"person": range(0, 1), "auction": range(1, 4), "bid": range(4, 50)}
COLUMNS = {
    "person": "id BIGINT, name {text}, email {text}, credit_card {text}, city {text}, state {text}",
    "auction": "id BIGINT, item {text}, description {text}, initial_bid BIGINT, reserve BIGINT, expires {time}, seller BIGINT, category BIGINT",
    "bid": "auction BIGINT, bidder BIGINT, price BIGINT, channel {text}, url {text}",
}
TOWNS = [("Phoenix", "AZ"), ("Fresno", "CA"), ("Boise", "ID"), ("Portland", "OR"), ("Seattle", "WA"), ("Casper", "WY")]
CHANNELS = ["web", "phone", "app", "mail"]


@dataclasses.dataclass(frozen=True)
class Query:
    topics: tuple
    text: str
    # The options of Polylog's job.
    options: str = ""
    is_updating: bool = False


HOPS = """SELECT auction, count(*) AS num, window_start, window_end
  FROM TABLE(HOP(TABLE bid, DESCRIPTOR(date_time), INTERVAL '2' SECOND, INTERVAL '10' SECOND))
  GROUP BY auction, window_start, window_end"""
KEPT = "WITH (state_ttl = '1 day')"
QUERIES = {
    "q0": Query(("bid",), "SELECT auction, bidder, price, date_time, extra FROM bid"),
    # A bare 0.908 is a decimal in Flink, and a double in Polylog.
    "q1": Query(("bid",), "SELECT auction, bidder, CAST(0.908 AS DECIMAL(4, 3)) * price AS price, date_time, extra FROM bid"),
    "q2": Query(("bid",), "SELECT auction, price FROM bid WHERE MOD(auction, 123) = 0"),
    "q3": Query(
        ("auction", "person"),
        """SELECT p.name, p.city, p.state, a.id FROM auction a JOIN person p ON a.seller = p.id
        WHERE a.category = 10 AND p.state IN ('OR', 'ID', 'CA')""",
        KEPT,
    ),
    "q5": Query(
        ("bid",),
        f"""SELECT counts.auction, counts.num, counts.window_start AS starts FROM ({HOPS}) counts
        JOIN (SELECT max(num) AS most, window_start, window_end FROM ({HOPS}) hops GROUP BY window_start, window_end) best
        ON counts.window_start = best.window_start AND counts.window_end = best.window_end AND counts.num >= best.most""",
    ),
    # With `window_end` in place of `window_time`, Flink would keep every bid forever.
    "q7": Query(
        ("bid",),
        """SELECT b.auction, b.price, b.bidder, b.date_time, b.extra FROM bid b
        JOIN (SELECT max(price) AS highest, window_time AS closes
          FROM TABLE(TUMBLE(TABLE bid, DESCRIPTOR(date_time), INTERVAL '10' SECOND))
          GROUP BY window_start, window_end, window_time) best
        ON b.price = best.highest AND b.date_time BETWEEN best.closes - INTERVAL '10' SECOND AND best.closes""",
    ),
    "q8": Query(
        ("person", "auction"),
        """SELECT p.id, p.name, p.window_start AS starts
        FROM (SELECT id, name, window_start, window_end
          FROM TABLE(TUMBLE(TABLE person, DESCRIPTOR(date_time), INTERVAL '10' SECOND))
          GROUP BY id, name, window_start, window_end) p
        JOIN (SELECT seller, window_start, window_end
          FROM TABLE(TUMBLE(TABLE auction, DESCRIPTOR(date_time), INTERVAL '10' SECOND))
          GROUP BY seller, window_start, window_end) a
        ON p.id = a.seller AND p.window_start = a.window_start AND p.window_end = a.window_end""",
    ),
    "q11": Query(
        ("bid",),
        """SELECT bidder, count(*) AS bids, SESSION_START(date_time, INTERVAL '10' SECOND) AS starts,
          SESSION_END(date_time, INTERVAL '10' SECOND) AS ends
        FROM bid GROUP BY bidder, SESSION(date_time, INTERVAL '10' SECOND)""",
    ),
    # Flink's `avg` of integers is an integer, so the query casts the argument.
    "q17": Query(
        ("bid",),
        """SELECT auction, DATE_FORMAT(date_time, 'yyyy-MM-dd') AS bid_day, count(*) AS bids,
          count(*) FILTER (WHERE price < 10000) AS low_bids,
          count(*) FILTER (WHERE price >= 10000 AND price < 1000000) AS middle_bids,
          count(*) FILTER (WHERE price >= 1000000) AS high_bids,
          min(price) AS lowest, max(price) AS highest, avg(CAST(price AS DOUBLE)) AS mean, sum(price) AS total
        FROM bid GROUP BY auction, DATE_FORMAT(date_time, 'yyyy-MM-dd')""",
        is_updating=True,
    ),
    "q20": Query(
        ("bid", "auction"),
        """SELECT b.auction, b.bidder, b.price, b.channel, b.url, b.date_time AS bid_time, b.extra AS bid_extra, a.item,
          a.description, a.initial_bid, a.reserve, a.date_time AS auction_time, a.expires, a.seller, a.category, a.extra
        FROM bid b JOIN auction a ON b.auction = a.id WHERE a.category = 10""",
        KEPT,
    ),
}


@functools.lru_cache(maxsize=64)
def second_text(second):
    return time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(second))


def time_text(ms):
    return f"{second_text(ms // 1000)}.{ms % 1000:03}Z"


def recent(draw, newest, span):
    """An id among the `span` newest. Half of the draws hit one hot id, which changes with every hundredth id."""
    return newest // 100 * 100 if draw() < 0.5 else max(0, newest - int(draw() * span))


def fields(topic, number, ms, draw):
    """The JSON members of event `number`, apart from those that all topics have."""
    person = number // 50
    if topic == "bid":
        auction, price = recent(draw, person * 3 + 2, 100), int(100 * 10 ** (6 * draw()))
        return (
            f'"auction":{auction},"bidder":{recent(draw, person, 1000)},"price":{price},'
            f'"channel":"{CHANNELS[number % 4]}","url":"https://auctions.example/item?id={auction}"'
        )
    if topic == "auction":
        price = int(100 * 10 ** (6 * draw()))
        return (
            f'"id":{person * 3 + number % 50 - 1},"item":"item {number}","description":"lot {number} of a private collection",'
            f'"initial_bid":{price},"reserve":{2 * price},"expires":"{time_text(ms + 20_000)}",'
            f'"seller":{recent(draw, person, 20)},"category":{10 + int(draw() * 5)}'
        )
    city, state = TOWNS[int(draw() * len(TOWNS))]
    return (
        f'"id":{person},"name":"Person {person}","email":"person{person}@mail.example",'
        f'"credit_card":"{int(draw() * 10**16):016}","city":"{city}","state":"{state}"'
    )


def write_partition(path, topic, partition, event_count, events_per_s):
    """Writes a partition's share of the first `event_count` events as lines, and returns the number of lines."""
    chance = random.Random(f"{topic} {partition}")
    draw, letters = chance.random, "".join(chance.choices("abcdefghijklmnopqrstuvwxyz", k=4096))
    places = PLACES[topic]
    indexes = range(partition, event_count // 50 * len(places), PARTITIONS)
    with open(path, "w", encoding="ascii") as file:
        for index in indexes:
            number = index // len(places) * 50 + places[index % len(places)]
            # Whole hundredths of a second put many events exactly on a window's border.
            ms = FIRST_MS + (number * 1000 // events_per_s + int(draw() * DISORDER_MS)) // 10 * 10
            start = int(draw() * 4000)
            file.write(f'{{{fields(topic, number, ms, draw)},"date_time":"{time_text(ms)}","extra":"{letters[start : start + 50]}"}}\n')
        closing = time_text(FIRST_MS + event_count * 1000 // events_per_s + 60_000)
        file.write(f'{{"{"auction" if topic == "bid" else "id"}":{CLOSING_ID},"bidder":{CLOSING_ID},"price":1,"date_time":"{closing}"}}\n')
    return len(indexes) + 1


def produce(broker, topic, path, partition=0):
    """Appends the lines of a file to a partition."""
    words = ["produce", topic, "--file", path, "--partition", str(partition), "--server", broker.address]
    done = subprocess.run([Broker.program, *words], capture_output=True, text=True, check=False)
    if done.returncode:
        raise OSError(f"polylog produce {topic}: {done.stderr}")


def load(broker, connection, topic, event_count, events_per_s):
    """Creates a topic and its source, fills the topic, and returns the number of its records."""
    broker.operate("PUT", f"topics/{topic}", {"partition_count": PARTITIONS})
    connection.execute(f"CREATE SOURCE {topic} ({columns(topic, text='TEXT', time='TIMESTAMP')})")
    paths = [os.path.join(Broker.scratch, f"{topic}-{partition}.jsonl") for partition in range(PARTITIONS)]
    with concurrent.futures.ProcessPoolExecutor(PARTITIONS) as pool:
        counts = [pool.submit(write_partition, path, topic, at, event_count, events_per_s) for at, path in enumerate(paths)]
    for partition, path in enumerate(paths):
        produce(broker, topic, path, partition)
        os.remove(path)
    return sum(count.result() for count in counts)


def columns(topic, **types):
    watermark = f"WATERMARK FOR date_time AS date_time - INTERVAL '{DELAY_S}' SECOND"
    return f"{COLUMNS[topic]}, date_time {{time}}, extra {{text}}, {watermark}".format(**types)


def polylog_job(name):
    """The statement of the job that writes the topic `name`."""
    query = QUERIES[name]
    return f"CREATE {'MATERIALIZED VIEW' if query.is_updating else 'SINK'} {name} {query.options} AS {query.text}"


def flink_command(place, broker, names, ends):
    """The command of one JVM that runs these queries in turn. `place` is the folder of the client `flink`.

    Query N writes the topic `flink_N` exactly once, and commits its offsets to the group `flink_N`. An updating query
    writes Debezium's changes. With `ends`, a job stops at the present ends of its topics.
    """

    def options(topic, more, body="json"):
        usual = {"connector": "kafka", "topic": topic, "properties.bootstrap.servers": broker.address, "format": body}
        pairs = {**usual, f"{body}.timestamp-format.standard": "ISO-8601", **more}
        return ", ".join(f"'{key}' = '{value}'" for key, value in pairs.items())

    folder = os.path.abspath(os.path.join(Broker.scratch, "flink"))
    os.makedirs(folder, exist_ok=True)
    script = ["SET 'execution.checkpointing.interval' = '1 s'", f"SET 'execution.checkpointing.dir' = 'file://{folder}'"]
    for name in names:
        query, output = QUERIES[name], f"flink_{name}"
        broker.operate("PUT", f"topics/{output}", {"partition_count": 1})
        reading = {"properties.group.id": output, "properties.isolation.level": "read_committed", "scan.startup.mode": "earliest-offset"}
        reading["scan.bounded.mode"] = "latest-offset" if ends else "unbounded"
        for topic in query.topics:
            declared = columns(topic, text="STRING", time="TIMESTAMP_LTZ(3)")
            script += [f"DROP TABLE IF EXISTS {topic}", f"CREATE TABLE {topic} ({declared}) WITH ({options(topic, reading)})"]
        writing = {"sink.delivery-guarantee": "exactly-once", "sink.transactional-id-prefix": output}
        writing["properties.transaction.timeout.ms"] = 600_000
        body = "debezium-json" if query.is_updating else "json"
        script.append(f"CREATE TABLE {output} WITH ({options(output, writing, body)}) AS {query.text}")
    path = os.path.join(folder, "script.sql")
    with open(path, "w", encoding="utf-8") as file:
        file.writelines(f"{statement};\n" for statement in script)
    jars = os.pathsep.join([os.path.join(place, "classes"), os.path.join(place, "jars", "*")])
    return ["java", "-Xmx1g", f"-Djava.io.tmpdir={folder}", "-cp", jars, "FlinkSql", path]
