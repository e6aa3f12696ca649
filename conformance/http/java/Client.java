// SPDX-License-Identifier: Apache-2.0
// Drives the AWS SDK for Java 2, which verifies the digests of every message.

import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.net.URI;
import software.amazon.awssdk.auth.credentials.AwsBasicCredentials;
import software.amazon.awssdk.auth.credentials.AwsSessionCredentials;
import software.amazon.awssdk.auth.credentials.StaticCredentialsProvider;
import software.amazon.awssdk.awscore.exception.AwsServiceException;
import software.amazon.awssdk.regions.Region;
import software.amazon.awssdk.services.sqs.SqsClient;
import software.amazon.awssdk.services.sqs.model.SqsRequest;
import software.amazon.awssdk.services.sqs.model.SqsResponse;

public class Client extends Lines {
    private SqsClient sqs;

    public static void main(String[] arguments) throws Exception {
        new Client().serve();
    }

    @Override
    void connect(String url, String region, String key, String secret, String token) {
        var keys =
                token == null ? AwsBasicCredentials.create(key, secret) : AwsSessionCredentials.create(key, secret, token);
        sqs = SqsClient.builder().endpointOverride(URI.create(url)).region(Region.of(region))
                .credentialsProvider(StaticCredentialsProvider.create(keys)).build();
    }

    @Override
    Object call(String operation, String method, JsonNode parameters) throws ReflectiveOperationException, IOException {
        Class<?> type = Class.forName("software.amazon.awssdk.services.sqs.model." + operation + "Request");
        Class<?> builder = (Class<?>) type.getMethod("serializableBuilderClass").invoke(null);
        Object request = ((SqsRequest.Builder) JSON.treeToValue(parameters, builder)).build();
        return ((SqsResponse) SqsClient.class.getMethod(method, type).invoke(sqs, request)).toBuilder();
    }

    @Override
    String code(Throwable error) {
        return error instanceof AwsServiceException refused ? refused.awsErrorDetails().errorCode() : null;
    }
}
