// SPDX-License-Identifier: Apache-2.0
// The consume-transform-produce loop that loops.py describes. Any error ends the process.

import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public final class Loop {
    public static void main(String[] arguments) {
        String address = arguments[0];
        String input = arguments[1];
        String output = arguments[2];
        Map<String, Object> ofProducer =
            Map.of("bootstrap.servers", address, "transactional.id", output, "transaction.timeout.ms", arguments[3]);
        Map<String, Object> ofConsumer = Map.of(
            "bootstrap.servers", address, "group.id", output, "group.instance.id", output,
            "isolation.level", "read_committed", "enable.auto.commit", false, "auto.offset.reset", "earliest");
        var producer = new KafkaProducer<>(ofProducer, new StringSerializer(), new StringSerializer());
        var consumer = new KafkaConsumer<>(ofConsumer, new StringDeserializer(), new StringDeserializer());
        producer.initTransactions();
        consumer.subscribe(List.of(input));
        for (int count = 0; ; ) {
            ConsumerRecords<String, String> records = consumer.poll(Duration.ofSeconds(1));
            if (records.isEmpty()) {
                continue;
            }
            boolean aborts = count++ % 3 == 0;
            producer.beginTransaction();
            for (ConsumerRecord<String, String> record : records) {
                String value = (aborts ? "aborted " : "out ") + record.value();
                producer.send(new ProducerRecord<>(output, record.partition(), record.key(), value));
            }
            producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
            if (aborts) {
                producer.flush();
                producer.abortTransaction();
                records.partitions().forEach(place -> consumer.seek(place, records.records(place).get(0).offset()));
            } else {
                producer.commitTransaction();
            }
        }
    }
}
