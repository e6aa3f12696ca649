// SPDX-License-Identifier: Apache-2.0

import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.compression.CompressionType;
import org.apache.rocketmq.common.protocol.heartbeat.MessageModel;

/** The shared cases with the 4.x client. */
public class Cases4 extends Cases {
    void broadcasts(DefaultMQPushConsumer consumer) {
        consumer.setMessageModel(MessageModel.BROADCASTING);
    }

    /** This client reads its codec once, from a system property, so every round uses zlib. */
    void compresses(DefaultMQProducer producer, CompressionType type) {
        producer.setCompressMsgBodyOverHowmuch(1024);
    }
}
