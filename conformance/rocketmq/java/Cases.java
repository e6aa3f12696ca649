// SPDX-License-Identifier: Apache-2.0

import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.*;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.impl.MQClientAPIImpl;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.*;
import org.apache.rocketmq.remoting.RPCHook;

/** The cases of every client from 3.2 on. Each subclass adds the features of a later generation. */
@SuppressWarnings("deprecation")
public class Cases extends Trial {
    private static final AtomicInteger INSTANCES = new AtomicInteger();

    final BlockingQueue<MessageExt> received = new LinkedBlockingQueue<>();
    private DefaultMQProducer producer;
    private DefaultMQProducer operator;

    public void fields() throws Exception {
        consumer().start();
        Message sent = message("\u8ba2\u5355 1");
        sent.setTags("paid");
        sent.setKeys(List.of("a", "b"));
        sent.setFlag(-7);
        sent.putUserProperty("subject", "\u676d\u5dde");
        SendResult result = producer().send(sent);
        MessageExt got = next();
        equal(List.of(text(got), got.getTags(), got.getKeys(), got.getFlag(), got.getUserProperty("subject")),
            List.of("\u8ba2\u5355 1", "paid", "a b", -7, "\u676d\u5dde"), "the message");
        compareIds(got, result);
    }

    public void creation() throws Exception {
        name += "-new";
        producer().send(message("first"));
        until(() -> producer().fetchPublishMessageQueues(name).stream().map(MessageQueue::getQueueId)
            .distinct().count() == 4, "the topic has four queues");
        consumer().start();
        receives("first");
    }

    public void async() throws Exception {
        consumer().start();
        CompletableFuture<SendResult> done = new CompletableFuture<>();
        producer().send(message("async"), new SendCallback() {
            public void onSuccess(SendResult result) {
                done.complete(result);
            }

            public void onException(Throwable failure) {
                done.completeExceptionally(failure);
            }
        });
        equal(done.get(DEADLINE_MS, TimeUnit.MILLISECONDS).getSendStatus(), SendStatus.SEND_OK, "the status");
        receives("async");
    }

    public void oneway() throws Exception {
        consumer().start();
        producer().sendOneway(message("one way"));
        receives("one way");
    }

    public void large() throws Exception {
        producer().setMaxMessageSize(8 << 20);
        producer().setCompressMsgBodyOverHowmuch(8 << 20);
        refused(13, () -> send(new Message(name, new byte[5 << 20])));
        send(new Message(name, new byte[4_000_000]));
        consumer().start();
        equal(next().getBody().length, 4_000_000, "the size");
    }

    public void tags() throws Exception {
        DefaultMQPushConsumer consumer = consumer();
        consumer.subscribe(name, "a || c");
        consumer.start();
        for (String tag : List.of("a", "b", "c")) {
            send(new Message(name, tag, tag.getBytes()));
        }
        receives("a", "c");
    }

    public void pull() throws Exception {
        DefaultMQPullConsumer consumer = new DefaultMQPullConsumer(name, signer());
        configure(consumer);
        consumer.setConsumerPullTimeoutMillis(DEADLINE_MS);
        consumer.start();
        for (String body : List.of("a", "b", "c")) {
            send(message(body));
        }
        until(() -> consumer.maxOffset(queue(0)) == 3, "the queue has three messages");
        PullResult one = consumer.pull(queue(0), "*", 1, 1);
        equal(List.of(text(one.getMsgFoundList().get(0)), one.getNextBeginOffset()), List.of("b", 2L), "the pull");
        equal(consumer.pull(queue(0), "*", 3, 1).getPullStatus(), PullStatus.NO_NEW_MSG, "at the end");
        equal(consumer.pull(queue(0), "*", 9, 1).getPullStatus(), PullStatus.OFFSET_ILLEGAL, "beyond the end");
        equal(consumer.pull(queue(0), "x", 0, 1).getPullStatus(), PullStatus.NO_MATCHED_MSG, "without a match");
        List<MessageExt> all = consumer.pull(queue(0), "*", 0, 3).getMsgFoundList();
        equal(consumer.searchOffset(queue(0), all.get(0).getStoreTimestamp() - 1), 0L, "the offset of an earlier time");
        equal(consumer.searchOffset(queue(0), all.get(2).getStoreTimestamp() + 1), 3L, "the offset of a later time");
    }

    public void orderly() throws Exception {
        List<String> bodies = new ArrayList<>();
        for (int number = 0; number < 50; number++) {
            bodies.add("step " + number);
            producer().send(message("step " + number), (queues, message, key) -> queues.get(2), "order");
        }
        DefaultMQPushConsumer consumer = consumer();
        consumer.setConsumeThreadMin(4);
        Set<String> suspended = ConcurrentHashMap.newKeySet();
        consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
            if (text(messages.get(0)).equals("step 7") && suspended.add("step 7")) {
                return ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT;
            }
            received.addAll(messages);
            return ConsumeOrderlyStatus.SUCCESS;
        });
        consumer.start();
        receives(bodies.toArray(String[]::new));
    }

    public void broadcast() throws Exception {
        for (int count = 0; count < 2; count++) {
            DefaultMQPushConsumer consumer = consumer();
            // The enum's package differs between the generations.
            consumer.setMessageModel(Enum.valueOf(consumer.getMessageModel().getDeclaringClass(), "BROADCASTING"));
            consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
            consumer.start();
        }
        send(message("to all"));
        receives("to all", "to all");
    }

    public void rebalance() throws Exception {
        DefaultMQPushConsumer one = consumer();
        DefaultMQPushConsumer other = consumer();
        one.start();
        until(() -> share(one) == 4, "one member has all queues");
        other.start();
        until(() -> share(one) == 2 && share(other) == 2, "two members share the queues");
        one.shutdown();
        until(() -> share(other) == 4, "the last member has all queues");
    }

    public void resume() throws Exception {
        DefaultMQPushConsumer first = consumer();
        first.start();
        send(message("before"));
        receives("before");
        awaitCommitted(1);
        first.shutdown();
        send(message("after"));
        consumer().start();
        receives("after");
    }

    public void reset() throws Exception {
        consumer().start();
        send(message("again"));
        receives("again");
        awaitCommitted(1);
        var offsets = operatorsApi().invokeBrokerToResetOffset(brokerAddress(), name, name, 1, true, DEADLINE_MS);
        equal(offsets.get(queue(0)), 0L, "the new offset");
        receives("again");
    }

    public void retry() throws Exception {
        DefaultMQPushConsumer consumer = consumer();
        limitRetries(consumer, 2);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            received.addAll(messages);
            context.setDelayLevelWhenNextConsume(1);
            return ConsumeConcurrentlyStatus.RECONSUME_LATER;
        });
        consumer.start();
        String id = send(message("poison")).getMsgId();
        for (int times = 0; times <= 2; times++) {
            MessageExt got = next();
            equal(List.of(got.getTopic(), firstId(got), got.getReconsumeTimes()), List.of(name, id, times), "a try");
        }
        equal(firstId(deadLetter()), id, "the dead letter");
    }

    public void delay() throws Exception {
        consumer().start();
        send(message("now"));
        receives("now");
        Message message = message("later");
        message.setDelayTimeLevel(2);
        long due = System.currentTimeMillis() + 5_000;
        send(message);
        receives("later");
        equal(System.currentTimeMillis() >= due, true, "the delay has passed");
    }

    public void compression() throws Exception {
        consumer().start();
        survives("zlib".repeat(20_000));
    }

    public void inflation() throws Exception {
        producer().setMaxMessageSize(64 << 20);
        consumer().start();
        for (int bytes : List.of(6_000_000, 50_000_000)) {
            byte[] body = new byte[bytes];
            Arrays.fill(body, (byte) 'x');
            send(new Message(name, body));
            equal(Arrays.equals(next().getBody(), body), true, "a body of " + bytes + " bytes survives");
        }
    }

    public void forward() throws Exception {
        consumer().start();
        Message message = message("again");
        message.setDelayTimeLevel(3);
        send(message);
        send(next());
        send(message("marker"));
        receives("marker", "again");
    }

    public void transaction() throws Exception {
        var sender = new Transactions(this, Cases::decision, message -> LocalTransactionState.UNKNOW);
        for (String body : List.of("ROLLBACK_MESSAGE", "UNKNOW", "COMMIT_MESSAGE")) {
            sender.send(message(body));
        }
        receivesOnlyTheCommit();
    }

    public void check() throws Exception {
        Set<String> asked = ConcurrentHashMap.newKeySet();
        var sender = new Transactions(this, message -> LocalTransactionState.UNKNOW, message -> {
            return asked.add(text(message)) ? decision(message) : LocalTransactionState.UNKNOW;
        });
        sender.send(message("ROLLBACK_MESSAGE"));
        until(() -> asked.contains("ROLLBACK_MESSAGE"), "the broker asks");
        sender.send(message("COMMIT_MESSAGE"));
        receivesOnlyTheCommit();
    }

    public void query() throws Exception {
        send(new Message(name, "t", "other", "other".getBytes()));
        send(new Message(name, "t", "first second", "wanted".getBytes()));
        until(() -> byKey(name, "second").equals(List.of("wanted")), "the key finds the message");
    }

    public void stranger() throws Exception {
        refused(16, () -> started(new DefaultMQProducer(name)).send(message("anonymous")));
    }

    /** Null for a client that cannot sign. */
    RPCHook signer(String accessKey, String secret) {
        return null;
    }

    /** The 3.2 client has no limit of its own, so its group has the limit. */
    void limitRetries(DefaultMQPushConsumer consumer, int count) {}

    /** The id from the first send. In 3.2 a message has only the id of its place. */
    String firstId(MessageExt message) {
        return Objects.requireNonNullElse(message.getProperty("ORIGIN_MESSAGE_ID"), message.getMsgId());
    }

    void compareIds(MessageExt got, SendResult sent) {
        equal(List.of(got.getMsgId(), got.getQueueId()),
            List.of(sent.getMsgId(), sent.getMessageQueue().getQueueId()), "the id and the queue");
    }

    /** Before 4.9, all clients of one process would share their connections, their signer and their groups. */
    void configure(ClientConfig client) {
        client.setInstanceName(user + INSTANCES.incrementAndGet());
    }

    RPCHook signer() {
        return SECRET == null ? null : signer(user, SECRET);
    }

    RPCHook operatorsSigner() {
        return SECRET == null ? null : signer("admin", "admin-secret");
    }

    <P extends DefaultMQProducer> P started(P fresh) throws Exception {
        configure(fresh);
        fresh.setSendMsgTimeout(DEADLINE_MS);
        fresh.start();
        return fresh;
    }

    DefaultMQProducer producer() throws Exception {
        if (producer == null) {
            producer = started(new DefaultMQProducer(name, signer()));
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
        return consumer(name, name);
    }

    DefaultMQPushConsumer consumer(String group, String topic) throws Exception {
        return collecting(new DefaultMQPushConsumer(group, signer(), new AllocateMessageQueueAveragely()), topic);
    }

    /** Makes a consumer put the topic's messages into `received`, in the order of each queue. */
    DefaultMQPushConsumer collecting(DefaultMQPushConsumer consumer, String topic) throws Exception {
        configure(consumer);
        consumer.setConsumeThreadMin(1);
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

    void survives(String body) throws Exception {
        send(message(body));
        equal(text(next()).equals(body), true, "the body survives");
    }

    MessageExt deadLetter() throws Exception {
        until(() -> !producer().fetchPublishMessageQueues("%DLQ%" + name).isEmpty(), "the dead letters have a topic");
        consumer(name + "-dead", "%DLQ%" + name).start();
        MessageExt dead = next();
        equal(List.of(dead.getTopic(), dead.getProperty("RETRY_TOPIC")), List.of("%DLQ%" + name, name), "the topics");
        return dead;
    }

    void awaitCommitted(long offset) throws Exception {
        until(() -> {
            var progress = operatorsApi().getConsumeStats(brokerAddress(), name, DEADLINE_MS);
            return progress.getOffsetTable().get(queue(0)).getConsumerOffset() == offset;
        }, "the group has committed " + offset);
    }

    String brokerAddress() throws Exception {
        var route = operatorsApi().getTopicRouteInfoFromNameServer(name, DEADLINE_MS);
        return route.getBrokerDatas().get(0).selectBrokerAddr();
    }

    static String text(Message message) {
        return new String(message.getBody(), StandardCharsets.UTF_8);
    }

    List<String> byKey(String topic, String key) throws Exception {
        var found = producer().queryMessage(topic, key, 32, 0, Long.MAX_VALUE).getMessageList();
        return found.stream().map(Cases::text).toList();
    }

    private long share(DefaultMQPushConsumer consumer) {
        Map<MessageQueue, ?> queues = consumer.getDefaultMQPushConsumerImpl().getRebalanceImpl().getProcessQueueTable();
        return queues.keySet().stream().filter(queue -> queue.getTopic().equals(name)).count();
    }

    private static LocalTransactionState decision(Message message) {
        return LocalTransactionState.valueOf(text(message));
    }

    private MQClientAPIImpl operatorsApi() throws Exception {
        if (operator == null) {
            operator = started(new DefaultMQProducer(name + "-operator", operatorsSigner()));
        }
        return operator.getDefaultMQProducerImpl().getmQClientFactory().getMQClientAPIImpl();
    }

    private void receivesOnlyTheCommit() throws Exception {
        consumer().start();
        receives("COMMIT_MESSAGE");
        var queues = operatorsApi().getTopicStatsInfo(brokerAddress(), name, DEADLINE_MS).getOffsetTable().values();
        equal(queues.stream().mapToLong(queue -> queue.getMaxOffset()).sum(), 1L, "the number of stored messages");
    }
}
