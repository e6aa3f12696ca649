// SPDX-License-Identifier: Apache-2.0

import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.Objects;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/** One case with its clients. `remoting_clients.py` describes the program's arguments and output. */
public class Trial {
    static final int DEADLINE_MS = 120_000;
    static String address;

    /** The name of the case's topic, which has four queues, and of the case's group. */
    String name;
    final BlockingQueue<MessageExt> received = new LinkedBlockingQueue<>();
    private DefaultMQProducer producer;

    interface Action {
        void run() throws Exception;
    }

    /** Runs the named methods of the class `arguments[0]` side by side. */
    public static void main(String[] arguments) throws Exception {
        address = arguments[1];
        System.setProperty("rocketmq.namesrv.addr", address);
        // Each client has dozens of threads. More starts at once would starve a broker on a small machine.
        ExecutorService pool = Executors.newFixedThreadPool(8);
        for (String feature : Arrays.copyOfRange(arguments, 3, arguments.length)) {
            Trial trial = (Trial) Class.forName(arguments[0]).getConstructor().newInstance();
            trial.name = arguments[2] + feature;
            pool.execute(() -> System.out.println("\nCASE " + feature + " " + trial.run(feature)));
        }
        pool.shutdown();
        pool.awaitTermination(1, TimeUnit.HOURS);
        Runtime.getRuntime().halt(0);
    }

    private String run(String feature) {
        try {
            getClass().getMethod(feature).invoke(this);
            return "passed";
        } catch (ReflectiveOperationException failure) {
            failure.printStackTrace();
            return Objects.requireNonNullElse(failure.getCause(), failure).toString().replace('\n', ' ');
        }
    }

    <P extends DefaultMQProducer> P started(P fresh) throws Exception {
        fresh.setSendMsgTimeout(DEADLINE_MS);
        fresh.setMqClientApiTimeout(DEADLINE_MS);
        // A broker can ask only a producer whose heartbeat it has seen.
        fresh.setHeartbeatBrokerInterval(2_000);
        fresh.start();
        return fresh;
    }

    DefaultMQProducer producer() throws Exception {
        if (producer == null) {
            producer = started(new DefaultMQProducer(name));
        }
        return producer;
    }

    Message message(String body) {
        return new Message(name, body.getBytes(StandardCharsets.UTF_8));
    }

    MessageQueue queue(int id) {
        return new MessageQueue(name, "broker-a", id);
    }

    /** Sends to the first queue, so that a later message proves the absence of an earlier message. */
    SendResult send(Message message) throws Exception {
        return producer().send(message, queue(0));
    }

    DefaultMQPushConsumer consumer() throws Exception {
        return collecting(new DefaultMQPushConsumer(name), name);
    }

    /** Makes a consumer put the topic's messages into `received`, in the order of each queue. */
    DefaultMQPushConsumer collecting(DefaultMQPushConsumer consumer, String topic) throws Exception {
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setConsumeThreadMin(1);
        consumer.setMqClientApiTimeout(DEADLINE_MS);
        consumer.setPollNameServerInterval(2_000);
        consumer.setHeartbeatBrokerInterval(2_000);
        consumer.setAwaitTerminationMillisWhenShutdown(DEADLINE_MS);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            received.addAll(messages);
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        return consumer;
    }

    MessageExt next() throws Exception {
        return take(received);
    }

    void receives(String... bodies) throws Exception {
        for (String body : bodies) {
            equal(text(next()), body, "the next body");
        }
    }

    static <T> T take(BlockingQueue<T> queue) throws Exception {
        return Objects.requireNonNull(queue.poll(DEADLINE_MS, TimeUnit.MILLISECONDS), "nothing arrived in time");
    }

    static String text(Message message) {
        return new String(message.getBody(), StandardCharsets.UTF_8);
    }

    static void equal(Object seen, Object wanted, String what) {
        if (!Objects.equals(seen, wanted)) {
            throw new AssertionError(what + ": " + seen + ", and not " + wanted);
        }
    }

    /** Polls state that emits no event. An exception counts as "not yet". */
    static void until(Callable<Boolean> probe, String what) throws Exception {
        Exception last = null;
        for (long end = System.currentTimeMillis() + DEADLINE_MS; System.currentTimeMillis() < end; Thread.sleep(100)) {
            try {
                if (probe.call()) {
                    return;
                }
            } catch (Exception failure) {
                last = failure;
            }
        }
        throw new AssertionError("not in time: " + what + " (" + last + ")");
    }

    static void refused(int code, Action action) {
        try {
            action.run();
        } catch (Exception failure) {
            for (Throwable cause = failure; cause != null; cause = cause.getCause()) {
                if (cause.toString().contains("CODE: " + code + " ")) {
                    return;
                }
            }
            throw new AssertionError("not refused with " + code + ": " + failure, failure);
        }
        throw new AssertionError("accepted, and not refused with " + code);
    }
}
