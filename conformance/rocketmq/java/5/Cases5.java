// SPDX-License-Identifier: Apache-2.0

import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.FutureTask;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.compression.CompressionType;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageRequestMode;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;
import org.apache.rocketmq.tools.admin.api.TrackType;

/** Adds the features that came with 5.x. */
public class Cases5 extends Cases49 {
    public void compression() throws Exception {
        consumer().start();
        for (CompressionType type : CompressionType.values()) {
            producer().setCompressType(type);
            survives(type.name().repeat(20_000));
        }
    }

    /** A level delays a forwarded message again, and a timer does not. */
    public void forward() throws Exception {
        super.forward();
        Message message = message("timed");
        message.setDelayTimeSec(10);
        send(message);
        send(next());
        send(message("marker"));
        receives("timed", "marker");
    }

    /** Sends until the standard input ends. No send may fail, and every message must arrive. */
    public void rolling() throws Exception {
        DefaultMQPushConsumer consumer = consumer();
        DefaultMQProducer stock = new DefaultMQProducer(name);
        consumer.start();
        stock.setMqClientApiTimeout(DEADLINE_MS);
        stock.setSendMsgTimeout(DEADLINE_MS);
        stock.start();
        stock.send(message("first"));
        receives("first");
        System.out.println("\nSENDING");
        FutureTask<byte[]> input = new FutureTask<>(System.in::readAllBytes);
        new Thread(input).start();
        Set<String> missing = new HashSet<>();
        for (; !input.isDone(); Thread.sleep(100)) {
            missing.add(stock.send(message("next")).getMsgId());
        }
        while (!missing.isEmpty()) {
            missing.remove(next().getMsgId());
        }
    }

    public void timer() throws Exception {
        consumer().start();
        send(message("now"));
        receives("now");
        refused(13, () -> sendAt("too far", System.currentTimeMillis() + 400 * 86_400_000L));
        long due = System.currentTimeMillis() + 4_000;
        sendAt("later", due);
        receives("later");
        // Apache rounds the time down to a second.
        equal(System.currentTimeMillis() >= due - 1_000, true, "the time has come");
    }

    public void recall() throws Exception {
        consumer().start();
        send(message("now"));
        receives("now");
        long due = System.currentTimeMillis() + 15_000;
        SendResult sent = sendAt("recalled", due);
        equal(producer().recallMessage(name, sent.getRecallHandle()), sent.getMsgId(), "the recalled id");
        sendAt("kept", due + 1_000);
        receives("kept");
    }

    public void assignment() throws Exception {
        DefaultMQPushConsumer consumer = consumer();
        consumer.setClientRebalance(false);
        consumer.start();
        producer().send(message("assigned"), queue(3));
        receives("assigned");
    }

    public void pop() throws Exception {
        DefaultMQAdminExt admin = admin();
        admin.setMessageRequestMode(brokerAddress(), name, name, MessageRequestMode.POP, 0, DEADLINE_MS);
        send(message("leased"));
        DefaultMQPushConsumer consumer = consumer();
        consumer.setClientRebalance(false);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            received.addAll(messages);
            boolean isFirst = messages.get(0).getReconsumeTimes() == 0;
            return isFirst ? ConsumeConcurrentlyStatus.RECONSUME_LATER : ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        for (int times = 0; times < 2; times++) {
            MessageExt got = next();
            equal(List.of(text(got), got.getReconsumeTimes(), got.getProperty("POP_CK") != null),
                List.of("leased", times, true), "a delivery");
        }
        awaitCommitted(1);
    }

    public void compaction() throws Exception {
        refused(13, () -> send(message("without a key")));
        equal(send(new Message(name, "t", "key", "value".getBytes())).getQueueOffset(), 0L, "the offset");
    }

    /** The calls behind the dashboard's pages for the cluster, topics, consumers and messages. */
    public void dashboard() throws Exception {
        consumer().start();
        send(message("shown"));
        MessageExt message = next();
        awaitCommitted(1);
        DefaultMQAdminExt admin = admin();
        String broker = brokerAddress();
        equal(admin.fetchBrokerRuntimeStats(broker).getTable().get("getTotalTps").split(" ").length, 3, "the rates");
        equal(admin.getBrokerConfig(broker).get("brokerName"), "broker-a", "the broker's settings");
        equal(admin.fetchAllTopicList().getTopicList().contains(name), true, "the topic is listed");
        equal(admin.getAllTopicConfig(broker, DEADLINE_MS).getTopicConfigTable().get(name).getPerm(), 6, "the perm");
        equal(admin.examineTopicConfig(broker, name).getReadQueueNums(), 4, "the queues");
        var groups = admin.getAllSubscriptionGroup(broker, DEADLINE_MS).getSubscriptionGroupTable();
        equal(groups.get(name).getRetryMaxTimes(), 16, "the group's retries");
        String client = admin.examineConsumerConnectionInfo(name).getConnectionSet().iterator().next().getClientId();
        equal(admin.getConsumerRunningInfo(name, client, false).getMqTable().containsKey(queue(0)), true, "the share");
        equal(admin.messageTrackDetail(message).get(0).getTrackType(), TrackType.CONSUMED, "the message's track");
        until(() -> admin.examineProducerConnectionInfo(name, name).getConnectionSet().size() == 1, "one producer");
    }

    private SendResult sendAt(String body, long due) throws Exception {
        Message message = message(body);
        message.setDeliverTimeMs(due);
        return send(message);
    }

    private DefaultMQAdminExt admin() throws Exception {
        DefaultMQAdminExt admin = new DefaultMQAdminExt(operatorsSigner(), DEADLINE_MS);
        admin.start();
        return admin;
    }
}
