# SPDX-License-Identifier: Apache-2.0
"""Each setting that a case changes from its default, for the page. No change works around a difference from Kafka."""

# Client or tool, setting, reason.
CHANGED = [
    ("every client", "the log level", "The drivers' output carries the results."),
    ("every producer", "compression, `acks`, idempotence, linger, largest request, partitioner", "The cases test these settings."),
    ("every reader", "no automatic commit or offset reset; the fetch wait and its timeout; isolation", "A case must see each error and choose each offset."),
    ("every group member", "a heartbeat of 500 ms, the session timeout, faster metadata and retries", "A rebalance would otherwise take up to 45 s."),
    ("every group member", "start at the earliest offset; commit by hand, or each second in kcat", "A case accounts for every record."),
    ("every login", "no retries, no idempotence, short timeouts", "A refused login must surface at once."),
    ("franz-go, kafka-go", "automatic topic creation", "These two libraries leave that option off, and a case tests the option."),
    ("kafka-go", "asynchronous batches of 1,000; metadata for 2 s", "The driver sends without waiting, and must see new topics."),
    ("Sarama", "`Version` 4.0", "The default of 2.8 would leave the newer requests untested."),
    ("Sarama", "one request in flight", "Sarama demands this setting of an idempotent producer."),
    ("Sarama, KafkaJS, kcat", "more retries; `-E`", "By default, these clients give up during the broker's restart."),
    ("every transactional producer", "the transactional id; its timeout in the cases with a timeout or a kill", "The default of up to a minute is too long for one case, and too short for another."),
    ("every loop", "a static member; `read_committed`; no automatic commits", "A restarted loop takes over at once."),
    ("confluent-kafka's loop", "`metadata.recovery.strategy = none`", "Otherwise librdkafka never sends its offsets after losing every broker."),
    ("Kafka Streams", "no cache, a session of 10 s, a changelog that is compacted at once", "Each input yields one output, and the case ends sooner."),
    ("Polylog, Apache Kafka", "transactions of up to an hour, for Flink", "Flink asks for an hour, and both brokers allow 15 minutes by default."),
    ("Kafka's tools", "faster automatic commits; a shorter session", "The cases would otherwise wait longer."),
    ("Connect, MirrorMaker", "short intervals, `offset.lag.max = 0`, `plugin.discovery`", "The defaults would take minutes."),
    ("MirrorMaker", "replication factors of 1", "Apache Kafka refuses the default of 3 on the one broker of the comparison."),
    ("Polylog", "`kafka.default_partitions = 4`, for kafka-python's tests", "Those tests configure Apache Kafka in the same way."),
    ("Polylog", "`guest` has only the tag `management`, and may alter the namespace", "Only the tools for ACLs and broker settings need that right."),
    ("Polylog", "small limits, short timeouts, listeners with logins", "The cases for bad input, a full disk and logins test these settings."),
]
