// SPDX-License-Identifier: Apache-2.0
// Loads a broker through rocketmq-client with default settings. Each input line gets one line of JSON:
//   send ADDRESS TOPIC GROUP SECONDS
//   consume ADDRESS TOPIC GROUP COUNT

import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.LongStream;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;

public final class RemotingLoad {
    private static final int THREADS = 64;
    private static final byte[] BODY = new byte[1024];

    public static void main(String[] arguments) {
        new Random(1).nextBytes(BODY);
        try (var input = new Scanner(System.in)) {
            while (input.hasNext()) {
                String verb = input.next(), address = input.next(), topic = input.next(), group = input.next();
                int amount = input.nextInt();
                System.out.println(
                    verb.equals("send") ? send(address, topic, group, amount) : consume(address, topic, group, amount));
            }
        } catch (Throwable failure) {
            System.err.println(failure);
        }
        Runtime.getRuntime().halt(0);
    }

    private static String send(String address, String topic, String group, int seconds) throws Exception {
        var producer = new DefaultMQProducer(group);
        producer.setNamesrvAddr(address);
        producer.setSendMsgTimeout(20_000);
        producer.start();
        // The first send fetches the route and connects.
        producer.send(new Message(topic, BODY));
        ExecutorService threads = Executors.newFixedThreadPool(THREADS);
        long begin = System.nanoTime();
        Callable<LongStream> sender = () -> sendUntil(producer, topic, begin + seconds * 1_000_000_000L);
        var results = threads.invokeAll(Collections.nCopies(THREADS, sender));
        double took = (System.nanoTime() - begin) / 1e9;
        threads.shutdown();
        producer.shutdown();
        var all = LongStream.builder();
        for (var result : results) {
            result.get().forEach(all);
        }
        long[] sorted = all.build().sorted().toArray();
        return "{\"records\":%s,\"seconds\":%s,\"ack\":%s}".formatted(sorted.length, took, percentiles(sorted));
    }

    /** Returns the nanoseconds of each send. */
    private static LongStream sendUntil(DefaultMQProducer producer, String topic, long end) throws Exception {
        var times = LongStream.builder();
        for (long begin; (begin = System.nanoTime()) < end; ) {
            SendStatus status = producer.send(new Message(topic, BODY)).getSendStatus();
            if (status != SendStatus.SEND_OK) {
                throw new IllegalStateException(status.name());
            }
            times.add(System.nanoTime() - begin);
        }
        return times.build();
    }

    private static String percentiles(long[] sorted) {
        var ms = LongStream.of(500, 900, 990, 999, 1000)
            .mapToObj(thousandths -> sorted[(int) ((sorted.length - 1) * thousandths / 1000)] / 1e6);
        return "{\"p50_ms\":%s,\"p90_ms\":%s,\"p99_ms\":%s,\"p99_9_ms\":%s,\"max_ms\":%s}".formatted(ms.toArray());
    }

    /** The time runs from the first message to the last message. */
    private static String consume(String address, String topic, String group, int count) throws Exception {
        var begin = new AtomicLong();
        var missing = new CountDownLatch(count);
        var consumer = new DefaultMQPushConsumer(group);
        consumer.setNamesrvAddr(address);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            begin.compareAndSet(0, System.nanoTime());
            messages.forEach(message -> missing.countDown());
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        if (!missing.await(40, TimeUnit.SECONDS)) {
            throw new TimeoutException(missing.getCount() + " messages are missing");
        }
        double took = (System.nanoTime() - begin.get()) / 1e9;
        consumer.shutdown();
        return "{\"records\":%s,\"seconds\":%s}".formatted(count, took);
    }
}
