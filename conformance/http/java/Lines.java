// SPDX-License-Identifier: Apache-2.0
// Reads the requests of sdk_driver.py, one JSON line each, and maps AWS's JSON to the beans of both Java SDKs.

import com.fasterxml.jackson.annotation.JsonInclude;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.MapperFeature;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.PropertyNamingStrategies;
import com.fasterxml.jackson.databind.SerializationFeature;
import com.fasterxml.jackson.databind.json.JsonMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.lang.reflect.InvocationTargetException;
import java.nio.charset.StandardCharsets;
import java.util.Map;

abstract class Lines {
    static final ObjectMapper JSON = JsonMapper.builder()
            .enable(MapperFeature.ACCEPT_CASE_INSENSITIVE_PROPERTIES)
            .disable(SerializationFeature.FAIL_ON_EMPTY_BEANS)
            .propertyNamingStrategy(PropertyNamingStrategies.UPPER_CAMEL_CASE)
            .defaultPropertyInclusion(JsonInclude.Value.ALL_NON_EMPTY)
            .build();

    /** Makes a new client. {@code token} may be null. */
    abstract void connect(String url, String region, String key, String secret, String token);

    abstract Object call(String operation, String method, JsonNode parameters)
            throws ReflectiveOperationException, java.io.IOException;

    /** AWS's error code, or null if the SDK failed by itself. */
    abstract String code(Throwable error);

    void serve() throws Exception {
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            System.out.write(JSON.writeValueAsBytes(answer(JSON.readTree(line))));
            System.out.println();
        }
    }

    private Object answer(JsonNode request) {
        String verb = request.get("do").asText();
        try {
            if (verb.equals("connect")) {
                connect(request.get("url").asText(), request.get("region").asText(), request.get("key").asText(),
                        request.get("secret").asText(), request.path("token").textValue());
                return Map.of();
            }
            return call(verb, Character.toLowerCase(verb.charAt(0)) + verb.substring(1), request.get("parameters"));
        } catch (Exception thrown) {
            Throwable error = thrown instanceof InvocationTargetException ? thrown.getCause() : thrown;
            return Map.of("error", error.toString(), "code", String.valueOf(code(error)));
        }
    }
}
