// SPDX-License-Identifier: Apache-2.0
// Drives the AWS SDK for Java 1, which verifies the digests of every message.

import com.amazonaws.AmazonServiceException;
import com.amazonaws.auth.AWSStaticCredentialsProvider;
import com.amazonaws.auth.BasicAWSCredentials;
import com.amazonaws.auth.BasicSessionCredentials;
import com.amazonaws.client.builder.AwsClientBuilder.EndpointConfiguration;
import com.amazonaws.services.sqs.AmazonSQS;
import com.amazonaws.services.sqs.AmazonSQSClientBuilder;
import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;

public class Client extends Lines {
    private AmazonSQS sqs;

    public static void main(String[] arguments) throws Exception {
        new Client().serve();
    }

    @Override
    void connect(String url, String region, String key, String secret, String token) {
        var keys =
                token == null ? new BasicAWSCredentials(key, secret) : new BasicSessionCredentials(key, secret, token);
        sqs = AmazonSQSClientBuilder.standard().withEndpointConfiguration(new EndpointConfiguration(url, region))
                .withCredentials(new AWSStaticCredentialsProvider(keys)).build();
    }

    @Override
    Object call(String operation, String method, JsonNode parameters) throws ReflectiveOperationException, IOException {
        Class<?> type = Class.forName("com.amazonaws.services.sqs.model." + operation + "Request");
        return AmazonSQS.class.getMethod(method, type).invoke(sqs, JSON.treeToValue(parameters, type));
    }

    @Override
    String code(Throwable error) {
        return error instanceof AmazonServiceException refused ? refused.getErrorCode() : null;
    }
}
