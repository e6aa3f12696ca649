# SPDX-License-Identifier: Apache-2.0
"""A command line for Apache RocketMQ's own Python client (pip install rocketmq-python-client).

    rocketmq_demo.py send TOPIC TAG BODY
    rocketmq_demo.py receive TOPIC GROUP COUNT    prints and acknowledges COUNT messages
    rocketmq_demo.py ignore TOPIC GROUP COUNT     prints COUNT messages, and leaves their leases open for ten minutes

ENDPOINT, ACCESS_KEY and SECRET_KEY in the environment select the broker and the user.
"""

import os
import sys
import time

from rocketmq import ClientConfiguration, Credentials, FilterExpression, Message, Producer, SimpleConsumer

WAIT_S = 60
LEASE_S = 600


def send(configuration, topic, tag, body):
    message = Message()
    message.topic, message.tag, message.body = topic, tag, body.encode()
    producer = Producer(configuration, (topic,))
    producer.startup()
    try:
        producer.send(message)
    finally:
        producer.shutdown()


def receive(configuration, topic, group, count, acknowledges):
    consumer = SimpleConsumer(configuration, group, {topic: FilterExpression()}, await_duration=5)
    consumer.startup()
    deadline = time.monotonic() + WAIT_S
    try:
        while count > 0:
            if time.monotonic() > deadline:
                sys.exit(f"{count} messages did not arrive")
            for message in consumer.receive(1, LEASE_S) or ():
                print(message.tag, message.body.decode())
                if acknowledges:
                    consumer.ack(message)
                count -= 1
    finally:
        consumer.shutdown()


def main():
    credentials = Credentials(os.getenv("ACCESS_KEY", ""), os.getenv("SECRET_KEY", ""))
    configuration = ClientConfiguration(os.getenv("ENDPOINT", "127.0.0.1:8081"), credentials, request_timeout=WAIT_S)
    match sys.argv[1:]:
        case ["send", topic, tag, body]:
            send(configuration, topic, tag, body)
        case ["receive" | "ignore" as verb, topic, group, count]:
            receive(configuration, topic, group, int(count), acknowledges=verb == "receive")
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
