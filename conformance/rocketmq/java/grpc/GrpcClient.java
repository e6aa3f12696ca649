// SPDX-License-Identifier: Apache-2.0
// Drives rocketmq-client-java. grpc_clients.py describes the JSON lines.

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.BufferedReader;
import java.io.Closeable;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.apis.*;
import org.apache.rocketmq.client.apis.consumer.*;
import org.apache.rocketmq.client.apis.message.*;
import org.apache.rocketmq.client.apis.producer.*;

public final class GrpcClient {
    private static final ObjectMapper JSON = new ObjectMapper();
    private static final ClientServiceProvider PROVIDER = ClientServiceProvider.loadService();
    private static final Map<String, Closeable> CLIENTS = new ConcurrentHashMap<>();
    private static final Map<String, MessageView> RECEIVED = new ConcurrentHashMap<>();

    public static void main(String[] arguments) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line; (line = input.readLine()) != null; ) {
            JsonNode request = JSON.readTree(line);
            new Thread(() -> answer(request)).start();
        }
        Runtime.getRuntime().halt(0);
    }

    private static void answer(JsonNode request) {
        ObjectNode answer = JSON.createObjectNode().put("to", text(request, "id"));
        try {
            run(request, answer);
        } catch (Exception failure) {
            var causes = new StringBuilder();
            for (Throwable cause = failure; cause != null; cause = cause.getCause()) {
                causes.append(cause).append("; ");
            }
            answer.put("error", causes.toString());
        }
        print(answer);
    }

    private static void run(JsonNode request, ObjectNode answer) throws Exception {
        Closeable client = CLIENTS.get(text(request, "name"));
        MessageView held = RECEIVED.get(text(request, "handle"));
        Duration invisible = Duration.ofMillis(request.path("invisible_ms").asLong());
        switch (text(request, "do")) {
            case "open" -> CLIENTS.put(text(request, "name"), open(request));
            case "close" -> client.close();
            case "send" -> send((Producer) client, request, answer);
            case "recall" -> ((Producer) client).recallMessage(text(request, "topic"), text(request, "handle"));
            case "receive" -> {
                var messages = answer.putArray("messages");
                for (MessageView message : ((SimpleConsumer) client).receive(request.get("count").asInt(), invisible)) {
                    String handle = UUID.randomUUID().toString();
                    RECEIVED.put(handle, message);
                    messages.add(describe(message).put("handle", handle));
                }
            }
            case "ack" -> ((SimpleConsumer) client).ack(held);
            case "change" -> ((SimpleConsumer) client).changeInvisibleDuration(held, invisible);
            case "subscribe" -> ((LitePushConsumer) client).subscribeLite(text(request, "lite_topic"));
            default -> throw new IllegalArgumentException(text(request, "do"));
        }
    }

    private static Closeable open(JsonNode request) throws ClientException {
        var builder = ClientConfiguration.newBuilder().setEndpoints(text(request, "address"));
        if (request.has("key")) {
            builder.setCredentialProvider(
                new StaticSessionCredentialsProvider(text(request, "key"), text(request, "secret")));
        }
        ClientConfiguration configuration = builder.setRequestTimeout(Duration.ofSeconds(30)).build();
        String topic = text(request, "topic");
        String group = text(request, "group");
        var type = request.path("sql").asBoolean() ? FilterExpressionType.SQL92 : FilterExpressionType.TAG;
        var filters = Map.of(topic, new FilterExpression(text(request, "filter"), type));
        MessageListener listener = message -> {
            print(describe(message).put("to", text(request, "name")));
            int failures = Integer.parseInt(message.getProperties().getOrDefault("failures", "0"));
            return message.getDeliveryAttempt() > failures ? ConsumeResult.SUCCESS : ConsumeResult.FAILURE;
        };
        return switch (text(request, "kind")) {
            case "producer" -> PROVIDER.newProducerBuilder().setClientConfiguration(configuration).setTopics(topic)
                .setTransactionChecker(message -> TransactionResolution.COMMIT).build();
            case "simple" -> PROVIDER.newSimpleConsumerBuilder().setClientConfiguration(configuration)
                .setConsumerGroup(group).setSubscriptionExpressions(filters).setAwaitDuration(Duration.ofSeconds(5))
                .build();
            case "push" -> PROVIDER.newPushConsumerBuilder().setClientConfiguration(configuration)
                .setConsumerGroup(group).setSubscriptionExpressions(filters).setMessageListener(listener).build();
            default -> PROVIDER.newLitePushConsumerBuilder().setClientConfiguration(configuration)
                .setConsumerGroup(group).bindTopic(topic).setMessageListener(listener).build();
        };
    }

    private static void send(Producer producer, JsonNode request, ObjectNode answer) throws Exception {
        MessageBuilder message = PROVIDER.newMessageBuilder();
        for (var field : request.properties()) {
            JsonNode value = field.getValue();
            switch (field.getKey()) {
                case "topic" -> message.setTopic(value.asText());
                case "body" -> message.setBody(value.asText().getBytes(StandardCharsets.UTF_8));
                case "tag" -> message.setTag(value.asText());
                case "keys" -> message.setKeys(JSON.treeToValue(value, String[].class));
                case "properties" -> value.forEachEntry((name, text) -> message.addProperty(name, text.asText()));
                case "message_group" -> message.setMessageGroup(value.asText());
                case "deliver_ms" -> message.setDeliveryTimestamp(value.asLong());
                case "priority" -> message.setPriority(value.asInt());
                case "lite_topic" -> message.setLiteTopic(value.asText());
                default -> { }
            }
        }
        Transaction transaction = request.has("transaction") ? producer.beginTransaction() : null;
        SendReceipt sent = transaction == null ? producer.send(message.build()) : producer.send(message.build(), transaction);
        switch (text(request, "transaction")) {
            case "commit" -> transaction.commit();
            case "rollback" -> transaction.rollback();
            default -> { }
        }
        answer.put("message_id", sent.getMessageId().toString()).put("handle", sent.getRecallHandle());
    }

    private static ObjectNode describe(MessageView message) {
        return JSON.createObjectNode()
            .put("message_id", message.getMessageId().toString())
            .put("body", StandardCharsets.UTF_8.decode(message.getBody()).toString())
            .put("tag", message.getTag().orElse(null))
            .put("message_group", message.getMessageGroup().orElse(null))
            .put("attempt", message.getDeliveryAttempt())
            .putPOJO("keys", message.getKeys())
            .putPOJO("properties", message.getProperties());
    }

    private static String text(JsonNode request, String field) {
        return request.path(field).asText();
    }

    private static synchronized void print(ObjectNode line) {
        System.out.writeBytes((line + "\n").getBytes(StandardCharsets.UTF_8));
        System.out.flush();
    }
}
