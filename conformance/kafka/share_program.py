# SPDX-License-Identifier: Apache-2.0
"""A share consumer of confluent-kafka in a killable process. share_groups.py defines the JSON-lines protocol."""

import json
import sys
import time

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer


class Sharer:
    def __init__(self, address):
        self.address = address
        self.consumer = None
        self.held = []

    def answer(self, asked):
        match asked["do"]:
            case "join":
                mode = {"share.acknowledgement.mode": "explicit"} if asked["is_explicit"] else {}
                self.consumer = ShareConsumer({"bootstrap.servers": self.address, "group.id": asked["group"], **mode})
                self.consumer.subscribe([asked["topic"]])
            case "poll":
                end, self.held = time.monotonic() + asked["deadline_ms"] / 1000, []
                while not self.held and time.monotonic() < end:
                    self.held = list(self.consumer.poll(max(0, end - time.monotonic())))
                return {"records": [[message.value().decode(), message.delivery_count()] for message in self.held]}
            case "settle":
                for message in self.held:
                    if verdict := asked["verdicts"].get(message.value().decode()):
                        self.consumer.acknowledge(message, AcknowledgeType[verdict.upper()])
                for failure in self.consumer.commit_sync().values():
                    if failure is not None:
                        raise failure if isinstance(failure, KafkaException) else KafkaException(failure)
            case "leave":
                self.consumer.close()
            case other:
                raise ValueError(f"cannot do {other!r}")
        return {}


def main():
    sharer = Sharer(sys.argv[1])
    for line in sys.stdin:
        try:
            answer = sharer.answer(json.loads(line))
        except KafkaException as error:
            answer = {"code": error.args[0].code(), "error": str(error)}
        except Exception as error:  # noqa: BLE001  Told to whoever asked.
            answer = {"code": -1, "error": repr(error)}
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main()
