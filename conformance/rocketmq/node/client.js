// SPDX-License-Identifier: Apache-2.0
// Drives rocketmq-client-nodejs. grpc_clients.py describes the JSON lines.
"use strict";

const readline = require("node:readline");
const rocketmq = require("rocketmq-client-nodejs");

const [TAG, SQL, COMMIT] = [1, 2, 1];
const clients = new Map();
const received = [];

const tell = (to, line) => console.log(JSON.stringify({ to, ...line }));

const describe = (message) => ({
  message_id: message.messageId,
  body: message.body.toString(),
  tag: message.tag,
  keys: message.keys,
  properties: Object.fromEntries(message.properties),
  message_group: message.messageGroup,
  attempt: message.deliveryAttempt,
});

function make({ name, kind, address, topic, group, filter, sql, key, secret }) {
  const consume = (message) => {
    tell(name, describe(message));
    const fails = message.deliveryAttempt <= Number(message.properties.get("failures") ?? 0);
    return fails ? rocketmq.ConsumeResult.FAILURE : rocketmq.ConsumeResult.SUCCESS;
  };
  const sessionCredentials = key && { accessKey: key, accessSecret: secret };
  const base = { endpoints: address, namespace: "", requestTimeout: 30000, sessionCredentials };
  const subscriptions = new Map([[topic, new rocketmq.FilterExpression(filter, sql ? SQL : TAG)]]);
  const consumer = { ...base, consumerGroup: group, subscriptions, messageListener: { consume } };
  return {
    producer: () => new rocketmq.Producer({ ...base, topic, checker: { check: async () => COMMIT } }),
    simple: () => new rocketmq.SimpleConsumer({ ...consumer, awaitDuration: 5000 }),
    push: () => new rocketmq.PushConsumer(consumer),
    lite: () => new rocketmq.LitePushConsumerImpl({ ...consumer, bindTopic: topic }),
  }[kind]();
}

const verbs = {
  open: (_, request) => clients.set(request.name, make(request)).get(request.name).startup(),
  close: (client) => client.shutdown(),
  async send(producer, request) {
    const transaction = request.transaction && producer.beginTransaction();
    const message = {
      ...request,
      body: Buffer.from(request.body),
      properties: new Map(Object.entries(request.properties ?? {})),
      messageGroup: request.message_group,
      deliveryTimestamp: request.deliver_ms && new Date(request.deliver_ms),
      liteTopic: request.lite_topic,
    };
    const sent = await producer.send(message, transaction);
    if (["commit", "rollback"].includes(request.transaction)) await transaction[request.transaction]();
    return { message_id: sent.messageId, handle: sent.recallHandle };
  },
  recall: (producer, request) => producer.recallMessage(request.topic, request.handle),
  async receive(consumer, request) {
    const messages = await consumer.receive(request.count, request.invisible_ms);
    return { messages: messages.map((message) => ({ handle: received.push(message) - 1, ...describe(message) })) };
  },
  ack: (consumer, request) => consumer.ack(received[request.handle]),
  change: (consumer, request) => consumer.changeInvisibleDuration(received[request.handle], request.invisible_ms),
  subscribe: (consumer, request) => consumer.subscribeLite(request.lite_topic),
};

async function answer(request) {
  try {
    tell(request.id, await verbs[request.do](clients.get(request.name), request));
  } catch (failure) {
    tell(request.id, { error: `${failure} ${failure.cause ?? ""}` });
  }
}

const input = readline.createInterface({ input: process.stdin });
input.on("line", (line) => answer(JSON.parse(line))).on("close", () => process.exit(0));
