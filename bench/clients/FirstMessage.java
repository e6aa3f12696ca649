// SPDX-License-Identifier: Apache-2.0
// Times the first message to a new push consumer of rocketmq-client-java, from the send to the listener.
// Each input line, ADDRESS TOPIC GROUP, gets one line of JSON.

import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.rocketmq.client.apis.*;
import org.apache.rocketmq.client.apis.consumer.*;

public final class FirstMessage {
    /** The client itself waits for one second before its first poll. */
    private static final long CONSUMER_AGE_MS = 2000;

    public static void main(String[] arguments) {
        try (var input = new Scanner(System.in)) {
            while (input.hasNext()) {
                double ms = measure(input.next(), input.next(), input.next());
                var times = "{\"count\":1,\"p50_ms\":%s,\"p99_ms\":%<s,\"p99_9_ms\":%<s,\"max_ms\":%<s}".formatted(ms);
                System.out.println("{\"records\":1,\"seconds\":%s,\"end_to_end\":%s}".formatted(ms / 1e3, times));
            }
        } catch (Throwable failure) {
            System.err.println(failure);
        }
        Runtime.getRuntime().halt(0);
    }

    /** The clients stay open, because closing a consumer waits for its long polls. */
    private static double measure(String address, String topic, String group) throws Exception {
        var provider = ClientServiceProvider.loadService();
        var settings =
            ClientConfiguration.newBuilder().setEndpoints(address).setRequestTimeout(Duration.ofSeconds(10)).build();
        var producer = provider.newProducerBuilder().setClientConfiguration(settings).setTopics(topic).build();
        var arrival = new CompletableFuture<Long>();
        provider.newPushConsumerBuilder().setClientConfiguration(settings).setConsumerGroup(group)
            .setSubscriptionExpressions(Map.of(topic, FilterExpression.SUB_ALL))
            .setMessageListener(message -> {
                arrival.complete(System.nanoTime());
                return ConsumeResult.SUCCESS;
            })
            .build();
        Thread.sleep(CONSUMER_AGE_MS);
        long begin = System.nanoTime();
        producer.send(provider.newMessageBuilder().setTopic(topic).setBody(new byte[1024]).build());
        return (arrival.get(35, TimeUnit.SECONDS) - begin) / 1e6;
    }
}
