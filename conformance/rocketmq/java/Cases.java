// SPDX-License-Identifier: Apache-2.0

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.consumer.*;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.client.utils.MessageUtil;
import org.apache.rocketmq.common.compression.CompressionType;
import org.apache.rocketmq.common.message.*;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/** The cases that the 4.x and the 5.x client share. */
@SuppressWarnings("deprecation")
public abstract class Cases extends Trial {
    abstract void broadcasts(DefaultMQPushConsumer consumer);

    abstract void compresses(DefaultMQProducer producer, CompressionType type);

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
        equal(List.of(got.getMsgId(), ((MessageClientExt) got).getOffsetMsgId(), got.getQueueId()),
            List.of(result.getMsgId(), result.getOffsetMsgId(), result.getMessageQueue().getQueueId()), "the ids");
    }

    public void binary() throws Exception {
        equal(System.getProperty("rocketmq.serialize.type"), "ROCKETMQ", "the encoding");
        fields();
    }

    public void creation() throws Exception {
        name += "-new";
        producer().send(message("first"));
        until(() -> producer().fetchPublishMessageQueues(name).size() == 4, "the topic has four queues");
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

    public void batch() throws Exception {
        SendResult result = producer().send(List.of(message("a"), message("b"), message("c")));
        equal(result.getOffsetMsgId().split(",").length, 3, "the number of ids");
        consumer().start();
        receives("a", "b", "c");
    }

    public void compression() throws Exception {
        consumer().start();
        for (CompressionType type : CompressionType.values()) {
            compresses(producer(), type);
            String body = type.name().repeat(20_000);
            send(message(body));
            equal(text(next()).equals(body), true, "the body survives " + type);
        }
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

    public void sql() throws Exception {
        DefaultMQPushConsumer broken = collecting(new DefaultMQPushConsumer(name + "-broken"), name);
        broken.subscribe(name, MessageSelector.bySql("price >"));
        refused(23, broken::start);
        DefaultMQPushConsumer consumer = consumer();
        consumer.subscribe(name, MessageSelector.bySql("price BETWEEN 10 AND 20 AND TAGS = 't'"));
        consumer.start();
        for (String price : List.of("5", "10", "25", "20")) {
            Message message = new Message(name, "t", price.getBytes());
            message.putUserProperty("price", price);
            send(message);
        }
        receives("10", "20");
    }

    public void pull() throws Exception {
        DefaultMQPullConsumer consumer = new DefaultMQPullConsumer(name);
        consumer.setConsumerPullTimeoutMillis(DEADLINE_MS);
        consumer.start();
        producer().send(List.of(message("a"), message("b"), message("c")), queue(0), DEADLINE_MS);
        until(() -> consumer.maxOffset(queue(0)) == 3, "the queue has three messages");
        PullResult one = consumer.pull(queue(0), "*", 1, 1);
        equal(List.of(text(one.getMsgFoundList().get(0)), one.getNextBeginOffset()), List.of("b", 2L), "the pull");
        equal(consumer.pull(queue(0), "*", 3, 1).getPullStatus(), PullStatus.NO_NEW_MSG, "at the end");
        equal(consumer.pull(queue(0), "*", 9, 1).getPullStatus(), PullStatus.OFFSET_ILLEGAL, "beyond the end");
        equal(consumer.pull(queue(0), "x", 0, 1).getPullStatus(), PullStatus.NO_MATCHED_MSG, "without a match");
        long stored = one.getMsgFoundList().get(0).getStoreTimestamp();
        equal(consumer.searchOffset(queue(0), stored - 1), 0L, "the offset of an earlier time");
        equal(consumer.searchOffset(queue(0), stored + 1), 3L, "the offset of a later time");
    }

    public void litepull() throws Exception {
        send(message("a"));
        send(message("b"));
        DefaultLitePullConsumer consumer = new DefaultLitePullConsumer(name);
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

    public void orderly() throws Exception {
        List<String> bodies = new ArrayList<>();
        for (int number = 0; number < 50; number++) {
            bodies.add("step " + number);
            producer().send(message("step " + number), (queues, message, key) -> queues.get(2), "order");
        }
        DefaultMQPushConsumer consumer = consumer();
        consumer.setConsumeThreadMin(4);
        consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
            if (text(messages.get(0)).equals("step 7") && messages.get(0).getReconsumeTimes() == 0) {
                return ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT;
            }
            received.addAll(messages);
            return ConsumeOrderlyStatus.SUCCESS;
        });
        consumer.start();
        receives(bodies.toArray(String[]::new));
    }

    public void broadcast() throws Exception {
        for (String instance : List.of("one", "other")) {
            DefaultMQPushConsumer consumer = consumer();
            consumer.setInstanceName(name + instance);
            broadcasts(consumer);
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
        equal(admin().resetOffsetByTimestamp(name, name, 1, true).get(queue(0)), 0L, "the new offset");
        receives("again");
    }

    public void retry() throws Exception {
        DefaultMQPushConsumer consumer = consumer();
        consumer.setMaxReconsumeTimes(2);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            received.addAll(messages);
            context.setDelayLevelWhenNextConsume(1);
            return ConsumeConcurrentlyStatus.RECONSUME_LATER;
        });
        consumer.start();
        String id = send(message("poison")).getMsgId();
        for (int times = 0; times <= 2; times++) {
            MessageExt got = next();
            equal(List.of(got.getTopic(), got.getMsgId(), got.getReconsumeTimes()), List.of(name, id, times), "a try");
        }
        until(() -> !producer().fetchPublishMessageQueues("%DLQ%" + name).isEmpty(), "the dead letters have a topic");
        collecting(new DefaultMQPushConsumer(name + "-dead"), "%DLQ%" + name).start();
        MessageExt dead = next();
        equal(List.of(dead.getTopic(), dead.getMsgId(), dead.getProperty("RETRY_TOPIC")),
            List.of("%DLQ%" + name, id, name), "the dead letter");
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

    public void transaction() throws Exception {
        TransactionMQProducer producer = transactional(Cases::decision, message -> LocalTransactionState.UNKNOW);
        producer.sendMessageInTransaction(message("ROLLBACK_MESSAGE"), null);
        producer.sendMessageInTransaction(message("UNKNOW"), null);
        producer.sendMessageInTransaction(message("COMMIT_MESSAGE"), null);
        receivesOnlyTheCommit();
    }

    public void check() throws Exception {
        Set<String> asked = ConcurrentHashMap.newKeySet();
        TransactionMQProducer producer = transactional(message -> LocalTransactionState.UNKNOW, message -> {
            return asked.add(message.getTransactionId()) ? decision(message) : LocalTransactionState.UNKNOW;
        });
        String id = producer.sendMessageInTransaction(message("ROLLBACK_MESSAGE"), null).getMsgId();
        until(() -> asked.contains(id), "the broker asks");
        producer.sendMessageInTransaction(message("COMMIT_MESSAGE"), null);
        receivesOnlyTheCommit();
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
        DefaultMQProducer replier = started(new DefaultMQProducer(name + "-replier"));
        until(() -> replier.send(answer) != null, "the broker has seen the requester's heartbeat");
        equal(text(reply.get(DEADLINE_MS, TimeUnit.MILLISECONDS)), "pong", "the reply");
    }

    public void query() throws Exception {
        send(new Message(name, "t", "other", "other".getBytes()));
        SendResult sent = send(new Message(name, "t", "first second", "wanted".getBytes()));
        until(() -> byKey(name, "second").equals(List.of("wanted")), "the key finds the message");
        until(() -> text(producer().viewMessage(name, sent.getOffsetMsgId())).equals("wanted"), "by offset id");
        // `viewMessage` would first take a unique id for an offset id, and dial an address made of the id's bytes.
        var inner = producer().getDefaultMQProducerImpl();
        until(() -> text(inner.queryMessageByUniqKey(name, sent.getMsgId())).equals("wanted"), "by id");
    }

    public void trace() throws Exception {
        collecting(new DefaultMQPushConsumer(name, true, null), name).start();
        DefaultMQProducer producer = started(new DefaultMQProducer(name, true, null));
        // A client drops a trace that it cannot send within a few seconds, so every look sends another message.
        until(() -> {
            producer.send(new Message(name, "t", name, "traced".getBytes()));
            receives("traced");
            String steps = String.join("", byKey("RMQ_SYS_TRACE_TOPIC", name));
            return steps.contains("Pub\1") && steps.contains("SubBefore\1") && steps.contains("SubAfter\1");
        }, "the trace has all steps");
    }

    public void signatures() throws Exception {
        AclClientRPCHook signer = signer("admin", "admin-secret");
        DefaultMQProducer producer = started(new DefaultMQProducer(name, signer));
        producer.send(message("signed"));
        signer.getSessionCredentials().setSecretKey("wrong");
        refused(16, () -> producer.send(message("forged")));
        signer.getSessionCredentials().setAccessKey("");
        refused(16, () -> producer.send(message("anonymous")));
        var strategy = new AllocateMessageQueueAveragely();
        collecting(new DefaultMQPushConsumer(name, signer("admin", "admin-secret"), strategy), name).start();
        receives("signed");
    }

    static AclClientRPCHook signer(String user, String secret) {
        return new AclClientRPCHook(new SessionCredentials(user, secret));
    }

    DefaultMQAdminExt admin() throws Exception {
        DefaultMQAdminExt admin = new DefaultMQAdminExt(DEADLINE_MS);
        admin.start();
        return admin;
    }

    void awaitCommitted(long offset) throws Exception {
        DefaultMQAdminExt admin = admin();
        until(() -> admin.examineConsumeStats(name).getOffsetTable().get(queue(0)).getConsumerOffset() == offset,
            "the group has committed " + offset);
    }

    private List<String> byKey(String topic, String key) throws Exception {
        return producer().queryMessage(topic, key, 32, 0, Long.MAX_VALUE).getMessageList().stream().map(Trial::text).toList();
    }

    private long share(DefaultMQPushConsumer consumer) {
        Map<MessageQueue, ?> queues = consumer.getDefaultMQPushConsumerImpl().getRebalanceImpl().getProcessQueueTable();
        return queues.keySet().stream().filter(queue -> queue.getTopic().equals(name)).count();
    }

    private static LocalTransactionState decision(Message message) {
        return LocalTransactionState.valueOf(text(message));
    }

    private TransactionMQProducer transactional(
        Function<Message, LocalTransactionState> execute, Function<Message, LocalTransactionState> check
    ) throws Exception {
        TransactionMQProducer producer = new TransactionMQProducer(name + "-transactions");
        producer.setTransactionListener(new TransactionListener() {
            public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
                return execute.apply(message);
            }

            public LocalTransactionState checkLocalTransaction(MessageExt message) {
                return check.apply(message);
            }
        });
        return started(producer);
    }

    private void receivesOnlyTheCommit() throws Exception {
        consumer().start();
        receives("COMMIT_MESSAGE");
        var queues = admin().examineTopicStats(name).getOffsetTable().values();
        equal(queues.stream().mapToLong(queue -> queue.getMaxOffset()).sum(), 1L, "the number of stored messages");
    }
}
