// SPDX-License-Identifier: Apache-2.0

import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.client.utils.MessageUtil;
import org.apache.rocketmq.common.message.Message;

/** Adds lite pull consumers, and requests with replies. */
@SuppressWarnings("deprecation")
public class Cases49 extends Cases45 {
    static boolean isHurried = System.getenv("HURRIED") != null;

    /** Sends with default settings until the standard input ends, and prints each send's outcome, start and end. */
    public void outcomes() throws Exception {
        DefaultMQProducer stock = new DefaultMQProducer(name);
        stock.start();
        until(() -> stock.send(message("first")) != null, "the first send succeeds");
        System.out.println("\nSENDING");
        FutureTask<byte[]> input = new FutureTask<>(System.in::readAllBytes);
        new Thread(input).start();
        for (; !input.isDone(); Thread.sleep(100)) {
            long began = System.currentTimeMillis();
            try {
                stock.send(message("next"));
                System.out.println("SENT " + began + " " + System.currentTimeMillis());
            } catch (Exception failure) {
                String reason = failure.toString().replace('\n', ' ');
                System.out.println("FAILED " + began + " " + System.currentTimeMillis() + " " + reason);
            }
        }
    }

    public void litepull() throws Exception {
        send(message("a"));
        send(message("b"));
        DefaultLitePullConsumer consumer = new DefaultLitePullConsumer(name, signer());
        configure(consumer);
        consumer.setAutoCommit(false);
        consumer.setPullBatchSize(1);
        consumer.start();
        consumer.assign(List.of(queue(0)));
        equal(text(consumer.poll(DEADLINE_MS).get(0)) + text(consumer.poll(DEADLINE_MS).get(0)), "ab", "the bodies");
        consumer.commitSync();
        awaitCommitted(2);
        consumer.seek(queue(0), 1);
        equal(text(consumer.poll(DEADLINE_MS).get(0)), "b", "the body after a seek");
    }

    public void request() throws Exception {
        consumer().start();
        CompletableFuture<Message> reply = new CompletableFuture<>();
        producer().request(message("ping"), new RequestCallback() {
            public void onSuccess(Message message) {
                // The client also reports the request's own send, with null.
                if (message != null) {
                    reply.complete(message);
                }
            }

            public void onException(Throwable failure) {
                reply.completeExceptionally(failure);
            }
        }, DEADLINE_MS);
        Message answer = MessageUtil.createReplyMessage(next(), "pong".getBytes());
        DefaultMQProducer replier = started(new DefaultMQProducer(name + "-replier", signer()));
        until(() -> replier.send(answer) != null, "the broker has seen the requester's heartbeat");
        equal(text(reply.get(DEADLINE_MS, TimeUnit.MILLISECONDS)), "pong", "the reply");
    }

    List<String> tracedSteps() {
        return List.of("Pub", "SubBefore", "SubAfter");
    }

    void configure(ClientConfig client) {
        super.configure(client);
        client.setMqClientApiTimeout(DEADLINE_MS);
        if (isHurried) {
            client.setPollNameServerInterval(2_000);
            client.setHeartbeatBrokerInterval(2_000);
        }
    }
}
