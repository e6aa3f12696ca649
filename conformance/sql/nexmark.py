# SPDX-License-Identifier: Apache-2.0
"""Nexmark, the auction benchmark of stream processors: its events, and its queries as jobs of Polylog and of Flink.

Owns: the three topics, and the text of each query. Flink cannot run q6, so that query is missing.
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
    # The text for Flink or for DuckDB, where that engine needs another.
    flink: str = ""
    duckdb: str = ""


HOPS = """SELECT auction, count(*) AS num, window_start, window_end
  FROM TABLE(HOP(TABLE bid, DESCRIPTOR(date_time), INTERVAL '2' SECOND, INTERVAL '10' SECOND))
  GROUP BY auction, window_start, window_end"""
KEPT = "WITH (state_ttl = '1 day')"
VALID_BIDS = "auction a, bid b WHERE a.id = b.auction AND b.date_time BETWEEN a.date_time AND a.expires"
DAY = "DATE_FORMAT(date_time, 'yyyy-MM-dd')"
PRICES = {"all": "", "low": "price < 10000", "middle": "price >= 10000 AND price < 1000000", "high": "price >= 1000000"}
REPORT = ", ".join(
    f"count({counted}) {condition and f'FILTER (WHERE {condition})'} AS {level}_{noun}"
    for noun, counted in [("bids", "*"), ("bidders", "DISTINCT bidder"), ("auctions", "DISTINCT auction")]
    for level, condition in PRICES.items()
)
BY_ARRIVAL = """SELECT bidder, count(*) AS bids, window_start AS starts
  FROM TABLE(TUMBLE(TABLE arrived, DESCRIPTOR({}), INTERVAL '10' SECOND)) GROUP BY bidder, window_start, window_end"""
LABELLED = "SELECT b.auction, b.bidder, b.price, b.date_time, s.label FROM bid b JOIN side {} s ON MOD(b.auction, 10000) = s.id"
LABEL_COUNT = 10_000
ITEM_ID = "REGEXP_EXTRACT(url, '([?&])id=([^&]*)', 2)"
# The rankings end in `extra`, because engines break ties differently.
QUERIES = {
    "q0": Query(("bid",), "SELECT auction, bidder, price, date_time, extra FROM bid"),
    "q1": Query(("bid",), "SELECT auction, bidder, 0.908 * price AS price, date_time, extra FROM bid"),
    "q2": Query(("bid",), "SELECT auction, price FROM bid WHERE MOD(auction, 123) = 0"),
    "q3": Query(
        ("auction", "person"),
        """SELECT p.name, p.city, p.state, a.id FROM auction a JOIN person p ON a.seller = p.id
        WHERE a.category = 10 AND p.state IN ('OR', 'ID', 'CA')""",
        KEPT,
    ),
    "q4": Query(
        ("auction", "bid"),
        f"""SELECT category, avg(CAST(winning AS DOUBLE)) AS mean
        FROM (SELECT a.category, max(b.price) AS winning FROM {VALID_BIDS} GROUP BY a.id, a.category) won GROUP BY category""",
        is_updating=True,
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
    "q9": Query(
        ("auction", "bid"),
        f"""SELECT id, item, description, initial_bid, reserve, date_time, expires, seller, category, extra, bidder, price, bid_time, bid_extra
        FROM (SELECT a.*, b.bidder, b.price, b.date_time AS bid_time, b.extra AS bid_extra,
          row_number() OVER (PARTITION BY a.id ORDER BY b.price DESC, b.date_time, b.extra) AS place FROM {VALID_BIDS}) ranked
        WHERE place <= 1""",
        is_updating=True,
    ),
    # Flink's suite writes these rows to files, and here both engines write a topic.
    "q10": Query(("bid",), f"SELECT auction, bidder, price, date_time, extra, {DAY} AS bid_day, DATE_FORMAT(date_time, 'HH:mm') AS clock FROM bid"),
    "q11": Query(
        ("bid",),
        """SELECT bidder, count(*) AS bids, SESSION_START(date_time, INTERVAL '10' SECOND) AS starts,
          SESSION_END(date_time, INTERVAL '10' SECOND) AS ends
        FROM bid GROUP BY bidder, SESSION(date_time, INTERVAL '10' SECOND)""",
        duckdb="""SELECT bidder, count(*) AS bids, min(date_time) AS starts, max(date_time) + INTERVAL 10 SECOND AS ends
        FROM (SELECT *, count(*) FILTER (pause > INTERVAL 10 SECOND) OVER (PARTITION BY bidder ORDER BY date_time) AS visit
          FROM (SELECT *, date_time - lag(date_time) OVER (PARTITION BY bidder ORDER BY date_time) AS pause FROM bid))
        GROUP BY bidder, visit""",
    ),
    # A job has no processing time, which a replay would change. The source `arrived` follows the records' own times.
    "q12": Query(("bid",), BY_ARRIVAL.format("_timestamp"), flink=BY_ARRIVAL.format("arrival")),
    # Flink's connector for Kafka has no lookups, so Flink joins the current rows of the table.
    "q13": Query(("bid",), LABELLED.format("FOR SYSTEM_TIME AS OF PROCTIME()"), flink=LABELLED.format(""), duckdb=LABELLED.format("")),
    # Flink's suite counts the letters with a function in Java.
    "q14": Query(
        ("bid",),
        """SELECT auction, bidder, 0.908 * price AS price, date_time, extra,
          CASE WHEN HOUR(date_time) BETWEEN 8 AND 18 THEN 'day' WHEN HOUR(date_time) NOT BETWEEN 7 AND 19 THEN 'night' ELSE 'dusk' END AS light,
          char_length(extra) - char_length(replace(extra, 'c', '')) AS letters
        FROM bid WHERE 0.908 * price > 1000000 AND 0.908 * price < 50000000""",
    ),
    "q15": Query(("bid",), f"SELECT {DAY} AS bid_day, {REPORT} FROM bid GROUP BY {DAY}", is_updating=True),
    "q16": Query(
        ("bid",),
        f"SELECT channel, {DAY} AS bid_day, max(DATE_FORMAT(date_time, 'HH:mm')) AS clock, {REPORT} FROM bid GROUP BY channel, {DAY}",
        is_updating=True,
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
    "q18": Query(
        ("bid",),
        """SELECT auction, bidder, price, channel, url, date_time, extra
        FROM (SELECT *, row_number() OVER (PARTITION BY bidder, auction ORDER BY date_time DESC, price, extra) AS place FROM bid) ranked
        WHERE place <= 1""",
        is_updating=True,
    ),
    "q19": Query(
        ("bid",),
        """SELECT auction, bidder, price, channel, url, date_time, extra, place
        FROM (SELECT *, row_number() OVER (PARTITION BY auction ORDER BY price DESC, extra) AS place FROM bid) ranked
        WHERE place <= 10""",
        is_updating=True,
    ),
    "q20": Query(
        ("bid", "auction"),
        """SELECT b.auction, b.bidder, b.price, b.channel, b.url, b.date_time AS bid_time, b.extra AS bid_extra, a.item,
          a.description, a.initial_bid, a.reserve, a.date_time AS auction_time, a.expires, a.seller, a.category, a.extra
        FROM bid b JOIN auction a ON b.auction = a.id WHERE a.category = 10""",
        KEPT,
    ),
    "q21": Query(
        ("bid",),
        f"""SELECT auction, bidder, price, channel,
          CASE WHEN lower(channel) = 'web' THEN '0' WHEN lower(channel) = 'app' THEN '1' ELSE {ITEM_ID} END AS channel_id
        FROM bid WHERE {ITEM_ID} IS NOT NULL OR lower(channel) IN ('web', 'app')""",
    ),
    "q22": Query(
        ("bid",),
        """SELECT auction, bidder, price, channel,
          SPLIT_INDEX(url, '/', 2) AS host, SPLIT_INDEX(url, '/', 3) AS folder, SPLIT_INDEX(url, '/', 4) AS subfolder FROM bid""",
    ),
    "q23": Query(
        ("bid", "person", "auction"),
        """SELECT b.bidder, b.price, b.channel, b.url, b.extra AS bid_extra, p.name, p.email, p.credit_card, p.city, p.state,
          p.extra AS person_extra, a.item, a.description, a.initial_bid, a.reserve, a.date_time, a.expires, a.category, a.extra
        FROM bid b JOIN person p ON p.id = b.bidder JOIN auction a ON a.seller = b.bidder""",
    ),
}
# The rows of these queries depend on the clock.
BY_CLOCK = {"q12"}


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
        # The hot bidder is not the hot seller, or q23 would pair half of all bids with half of all auctions.
        return (
            f'"auction":{auction},"bidder":{recent(draw, person, 1000) + 1},"price":{price},'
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
    if topic == "bid":
        connection.execute("CREATE SOURCE arrived (bidder BIGINT) WITH (topic = 'bid', idle_advance = true)")
        broker.operate("PUT", "topics/side", {"partition_count": 1})
        connection.execute("CREATE SOURCE side (id BIGINT PRIMARY KEY, label TEXT)")
        connection.execute(f"INSERT INTO side SELECT value, 'label ' || value FROM generate_series(0, {LABEL_COUNT - 1})")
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


def flink_command(place, broker, names, ends, heap="1g"):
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
        if name == "q12":
            script.append("CREATE TEMPORARY VIEW arrived AS SELECT bidder, PROCTIME() AS arrival FROM bid")
        if name == "q13":
            script.append(f"CREATE TABLE side (id BIGINT, label STRING) WITH ({options('side', reading)})")
        writing = {"sink.delivery-guarantee": "exactly-once", "sink.transactional-id-prefix": output}
        writing["properties.transaction.timeout.ms"] = 600_000
        body = "debezium-json" if query.is_updating else "json"
        script.append(f"CREATE TABLE {output} WITH ({options(output, writing, body)}) AS {query.flink or query.text}")
    path = os.path.join(folder, "script.sql")
    with open(path, "w", encoding="utf-8") as file:
        file.writelines(f"{statement};\n" for statement in script)
    jars = os.pathsep.join([os.path.join(place, "classes"), os.path.join(place, "jars", "*")])
    return ["java", f"-Xmx{heap}", f"-Djava.io.tmpdir={folder}", "-cp", jars, "FlinkSql", path]
