// SPDX-License-Identifier: Apache-2.0
// The transactional producers that `LineWriter` in clients/line_program.py drives.

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

final class Writers {
    private final Map<String, KafkaProducer<byte[], byte[]>> producers = new HashMap<>();

    void answer(String address, JsonNode request) throws Exception {
        String handle = request.get("producer").asText();
        KafkaProducer<byte[], byte[]> producer = producers.get(handle);
        switch (request.get("do").asText()) {
            case "writer_open" -> producers.put(handle, open(address, request));
            case "writer_begin" -> producer.beginTransaction();
            case "writer_write" -> {
                TopicPartition place = Client.place(request);
                byte[] value = Client.bytes(request.get("value"));
                producer.send(new ProducerRecord<>(place.topic(), place.partition(), null, value)).get();
            }
            case "writer_stage" -> producer.sendOffsetsToTransaction(
                Map.of(Client.place(request), new OffsetAndMetadata(request.get("offset").asLong())),
                described(address, request.get("group").asText()));
            case "writer_commit" -> producer.commitTransaction();
            case "writer_abort" -> producer.abortTransaction();
            case "writer_close" -> producers.remove(handle).close(Duration.ZERO);
            default -> throw new IllegalArgumentException("cannot do " + request.get("do"));
        }
    }

    private static KafkaProducer<byte[], byte[]> open(String address, JsonNode request) {
        Map<String, Object> settings = new HashMap<>(Map.of("bootstrap.servers", address, "transactional.id", request.get("name").asText()));
        if (request.get("timeout_ms").asInt() > 0) {
            settings.put("transaction.timeout.ms", request.get("timeout_ms").asInt());
        }
        var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
        producer.initTransactions();
        return producer;
    }

    /** Only a consumer can describe a group to the library. */
    private static ConsumerGroupMetadata described(String address, String group) {
        Map<String, Object> settings = Map.of("bootstrap.servers", address, "group.id", group, "enable.auto.commit", false);
        try (var outsider = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            return outsider.groupMetadata();
        }
    }
}
