# SPDX-License-Identifier: Apache-2.0
"""A broker with its worker for a group of rows, and the meters of processes."""

import contextlib
import math
import os

import confluent_kafka

import nexmark
import served
from broker import Broker
from case import until

WAIT_S = 600


class Trial:
    def __init__(self, given, record):
        self.is_quick, self.percent, self.flink = given.quick, given.percent, given.flink
        self.record = record
        self.broker = Broker({"sql.program": served.program(), "retention.recoverable_ms": "0"})
        self.node = self.broker.nodes[0]
        served.await_port(self.node.ready["sql"])

    def __enter__(self):
        return self

    def __exit__(self, *failure):
        self.broker.__exit__(*failure)

    def amount(self, quick, full):
        """A number of records or bytes."""
        return math.ceil((quick if self.is_quick else full) * self.percent / 100)

    def figure(self, group, what, value, unit="", **goal):
        """Records a measurement. `goal` is `min=`, `max=` or nothing."""
        self.record({"kind": "bound", "group": group, "what": what, "value": value, "unit": unit, **goal})

    def skipped(self, what, because):
        self.record({"kind": "skipped", "what": what, "because": because})

    def connect(self):
        return served.connect(self.node.ready["sql"], "guest")

    def execute(self, statement):
        with self.connect() as connection:
            connection.execute(statement)

    def create(self, topic, partitions=1, **settings):
        self.node.operate("PUT", f"topics/{topic}", {"partition_count": partitions, "settings": settings})

    def produce(self, topic, path, partition=0):
        nexmark.produce(self.broker, topic, path, partition)

    def status(self, path):
        """The figures of the job at this path of /v1. Raises if the job has failed."""
        job = self.node.operate("GET", path)
        if job["state"] == "failed":
            raise AssertionError(job["reason"])
        return job["status"] or {}

    def children(self, role):
        """The ids of the worker's processes in the role `job` or `session`."""
        workers = served.children(self.node.process.pid)
        return [child for worker in workers for child in served.children(worker) if arguments(child)[1:] == ["child", role]]

    def only_child(self, role):
        """Waits until earlier processes in this role have ended, and one process has started."""
        return until(lambda: len(found := self.children(role)) == 1 and found[0], WAIT_S, f"the worker has one {role}")

    def await_no_child(self, role):
        until(lambda: not self.children(role), WAIT_S, f"every {role} ends")

    def consumer(self, group="bench", **options):
        return contextlib.closing(confluent_kafka.Consumer({"bootstrap.servers": self.broker.address, "group.id": group, **options}))


@contextlib.contextmanager
def file_of(lines, name="lines"):
    """The path of a file with these lines of bytes, for `Trial.produce`."""
    path = os.path.join(Broker.scratch, name)
    with open(path, "wb") as file:
        file.writelines(line + b"\n" for line in lines)
    try:
        yield path
    finally:
        os.remove(path)


def arguments(process_id):
    with contextlib.suppress(FileNotFoundError, ProcessLookupError), open(f"/proc/{process_id}/cmdline", encoding="utf-8") as file:
        return file.read().split("\0")[:-1]
    return []


def cpu_s(process_id):
    """User and system time. `process_id` may also be `PROCESS/task/THREAD`."""
    fields = served.status(process_id)
    if fields is None:
        raise AssertionError(f"the process {process_id} has ended")
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def peak_mb(process_id):
    with open(f"/proc/{process_id}/status", encoding="utf-8") as file:
        return next(int(line.split()[1]) * 1024 / 1e6 for line in file if line.startswith("VmHWM:"))


def percentile(values, share):
    return sorted(values)[math.ceil(len(values) * share) - 1]
