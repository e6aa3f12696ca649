// SPDX-License-Identifier: Apache-2.0
// A Kafka Streams application for exactly_once.py: counts the clicks of each user, and joins each count with a name.

import java.util.HashMap;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.utils.Bytes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.KTable;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.state.KeyValueStore;

public final class CountAndJoin {
    /** The arguments are the address, the folder of the state, and the changelog's settings as NAME=VALUE. */
    public static void main(String[] arguments) {
        Map<String, String> changelog = new HashMap<>();
        for (int at = 2; at < arguments.length; at++) {
            changelog.put(arguments[at].split("=")[0], arguments[at].split("=")[1]);
        }
        StreamsBuilder builder = new StreamsBuilder();
        KTable<String, String> names = builder.table("names");
        builder.<String, String>stream("clicks")
            .groupBy((page, user) -> user)
            .count(Materialized.<String, Long, KeyValueStore<Bytes, byte[]>>as("counts").withLoggingEnabled(changelog))
            .toStream()
            .leftJoin(names, (count, name) -> name + " " + count)
            .to("counted");
        Properties settings = new Properties();
        settings.put("application.id", "counter");
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("state.dir", arguments[1]);
        settings.put("processing.guarantee", "exactly_once_v2");
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        // Without a cache, each click yields one output.
        settings.put("statestore.cache.max.bytes", 0);
        settings.put("session.timeout.ms", 10_000);
        KafkaStreams streams = new KafkaStreams(builder.build(), settings);
        streams.start();
    }
}
