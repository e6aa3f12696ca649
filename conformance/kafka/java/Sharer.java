// SPDX-License-Identifier: Apache-2.0
// A share consumer of the Java client. share_groups.py defines the JSON-lines protocol.

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.List;
import java.util.Locale;
import java.util.Properties;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.serialization.StringDeserializer;

public final class Sharer {
    private static final ObjectMapper JSON = new ObjectMapper();

    private KafkaShareConsumer<String, String> consumer;
    private ConsumerRecords<String, String> held;

    public static void main(String[] arguments) throws Exception {
        BufferedReader requests = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        Sharer sharer = new Sharer();
        for (String line; (line = requests.readLine()) != null; ) {
            ObjectNode answer = JSON.createObjectNode();
            try {
                sharer.answer(arguments[0], JSON.readTree(line), answer);
            } catch (RuntimeException error) {
                answer.put("code", Errors.forException(error).code()).put("error", error.toString());
            }
            System.out.println(JSON.writeValueAsString(answer));
        }
        Runtime.getRuntime().halt(0);
    }

    private void answer(String address, JsonNode request, ObjectNode answer) {
        switch (request.get("do").asText()) {
            case "join" -> join(address, request);
            case "poll" -> {
                held = consumer.poll(Duration.ofMillis(request.get("deadline_ms").asLong()));
                ArrayNode records = answer.putArray("records");
                held.forEach(record -> records.addArray().add(record.value()).add(record.deliveryCount().orElseThrow()));
            }
            case "settle" -> settle(request.get("verdicts"));
            case "leave" -> consumer.close();
            default -> throw new IllegalArgumentException("cannot do " + request.get("do"));
        }
    }

    private void join(String address, JsonNode request) {
        Properties settings = new Properties();
        settings.put("bootstrap.servers", address);
        settings.put("group.id", request.get("group").asText());
        if (request.get("is_explicit").asBoolean()) {
            settings.put("share.acknowledgement.mode", "explicit");
        }
        if (request.get("records_max").asInt() > 0) {
            settings.put("share.acquire.mode", "record_limit");
            settings.put("max.poll.records", request.get("records_max").asInt());
        }
        consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(request.get("topic").asText()));
    }

    private void settle(JsonNode verdicts) {
        for (ConsumerRecord<String, String> record : held) {
            if (verdicts.has(record.value())) {
                String verdict = verdicts.get(record.value()).asText().toUpperCase(Locale.ROOT);
                consumer.acknowledge(record, AcknowledgeType.valueOf(verdict));
            }
        }
        consumer.commitSync().values().forEach(failure -> failure.ifPresent(error -> {
            throw error;
        }));
    }
}
