// SPDX-License-Identifier: Apache-2.0
// Carries out the request that logins.py describes.

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.Map;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringSerializer;

final class Login {
    private static final String SECURITY = "org.apache.kafka.common.security.";

    static void run(JsonNode request) throws Exception {
        Map<String, Object> settings = new HashMap<>(security(request));
        settings.put("bootstrap.servers", request.get("address").asText());
        settings.put("retries", 0);
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            for (long waitMs : new long[] {0, request.get("wait_ms").asLong()}) {
                Thread.sleep(waitMs);
                producer.send(new ProducerRecord<>(request.get("topic").asText(), "value")).get();
            }
        }
    }

    private static Map<String, String> security(JsonNode request) throws IOException {
        String mechanism = request.get("mechanism").asText();
        String secret = request.get("secret").asText();
        Path authority = Path.of(request.get("authority").asText());
        if (mechanism.equals("TLS")) {
            return Map.of(
                "security.protocol", "SSL",
                "ssl.truststore.type", "PEM", "ssl.truststore.location", authority.toString(),
                "ssl.keystore.type", "PEM", "ssl.keystore.location", secret);
        }
        if (mechanism.equals("OAUTHBEARER")) {
            String file = "file://" + Files.writeString(Files.createTempFile(authority.getParent(), "token", ""), secret);
            System.setProperty("org.apache.kafka.sasl.oauthbearer.allowed.urls", file);
            return Map.of(
                "security.protocol", "SASL_PLAINTEXT", "sasl.mechanism", mechanism,
                "sasl.jaas.config", SECURITY + "oauthbearer.OAuthBearerLoginModule required;",
                "sasl.login.callback.handler.class", SECURITY + "oauthbearer.OAuthBearerLoginCallbackHandler",
                "sasl.oauthbearer.jwt.validator.class", SECURITY + "oauthbearer.ClientJwtValidator",
                "sasl.oauthbearer.token.endpoint.url", file);
        }
        String module = SECURITY + (mechanism.equals("PLAIN") ? "plain.PlainLoginModule" : "scram.ScramLoginModule");
        String jaas = "%s required username=\"%s\" password=\"%s\";".formatted(module, request.get("user").asText(), secret);
        return Map.of("security.protocol", "SASL_PLAINTEXT", "sasl.mechanism", mechanism, "sasl.jaas.config", jaas);
    }
}
