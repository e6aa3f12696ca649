# SPDX-License-Identifier: Apache-2.0
"""Two members with group.protocol=consumer share a topic. Needs `pip install confluent-kafka`."""

import subprocess
import sys
import time

from confluent_kafka import Consumer

group, topic, partition_count = sys.argv[1], sys.argv[2], int(sys.argv[3])
members = []


def listed():
    return subprocess.run(["polylog", "group", "list"], check=True, capture_output=True, text=True).stdout


def is_settled():
    return all(len(member.assignment()) == partition_count // len(members) for member in members) and "Stable" in listed()


for _ in range(2):
    members.append(Consumer({"bootstrap.servers": "127.0.0.1:9092", "group.id": group, "group.protocol": "consumer"}))
    members[-1].subscribe([topic])
    deadline = time.monotonic() + 60
    while not is_settled():
        if time.monotonic() > deadline:
            sys.exit("the group did not settle")
        for member in members:
            member.poll(0.1)
    print("partitions per member:", *(len(member.assignment()) for member in members))
print(listed(), end="")
for member in members:
    member.close()
