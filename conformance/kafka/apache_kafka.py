# SPDX-License-Identifier: Apache-2.0
"""A single Apache Kafka node in combined mode, the reference for every case's correct answer.

Owns: Kafka's settings, ports and readiness.
Must not know: the clients' traffic. Cases see only the `broker.Served` interface.

The settings are Kafka's defaults, adjusted for one node and for client test suites: four partitions, node 0, short
sessions, no initial rebalance delay, prompt timeouts of transactions, ACL requests enabled.
"""

import base64
import os
import subprocess

from broker import Served
from case import expect, until
from group_wire import GroupWire
from ports import free_port

VERSION = "4.4.0"
READY_S_MAX = 120
SETTINGS = {
    "process.roles": "broker,controller",
    "node.id": "0",
    "controller.listener.names": "CONTROLLER",
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,SSL:SSL",
    "inter.broker.listener.name": "PLAINTEXT",
    "num.partitions": "4",
    "offsets.topic.replication.factor": "1",
    "offsets.topic.num.partitions": "4",
    "transaction.state.log.replication.factor": "1",
    "transaction.state.log.min.isr": "1",
    "transaction.state.log.num.partitions": "4",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": "500",
    "share.coordinator.state.topic.replication.factor": "1",
    "share.coordinator.state.topic.min.isr": "1",
    "share.coordinator.state.topic.num.partitions": "4",
    "group.share.min.record.lock.duration.ms": "1000",
    "group.initial.rebalance.delay.ms": "0",
    "group.min.session.timeout.ms": "500",
    "log.retention.check.interval.ms": "3000",
    "log.cleaner.backoff.ms": "3000",
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
    "super.users": "User:ANONYMOUS",
}


class ApacheKafka(Served):
    brand = "Apache Kafka"
    # Folder of jars.
    jars = None
    stop_s_max = 60

    def __init__(self, settings=None, data_dir=None, listeners=None, java_options=(), joins=None):
        """`listeners` maps the security protocols of further listeners to their addresses.

        With `joins`, the node is a further broker in the cluster of that node.
        """
        super().__init__(settings, data_dir)
        self.listeners, self.java_options = listeners or {}, java_options
        # Kafka cannot report an ephemeral port, so pick ports that were just free.
        self.host_port, self.controller = ("127.0.0.1", free_port()), f"127.0.0.1:{free_port()}"
        # An id with a leading dash would parse as an option.
        self.cluster = "k" + base64.urlsafe_b64encode(os.urandom(16)).rstrip(b"=").decode()[1:]
        self.quorum = ["--standalone"]
        if joins:
            self.cluster, self.controller, self.quorum = joins.cluster, joins.controller, []
            self.settings |= {"process.roles": "broker", "listeners": f"PLAINTEXT://{self.address}"}
        self.start()

    def start(self, settings=None):
        self.settings.update(settings or {})
        properties = self.data_dir + ".properties"
        with open(properties, "w", encoding="ascii") as file:
            for name, value in self.properties().items():
                file.write(f"{name}={value}\n")
        with open(self.log_path, "ab") as log:
            if not os.path.exists(os.path.join(self.data_dir, "meta.properties")):
                format_it = ["kafka.tools.StorageTool", "format", *self.quorum, "-t", self.cluster, "-c", properties]
                done = subprocess.run(self.java("256m", *format_it), stdout=log, stderr=log, stdin=subprocess.DEVNULL, check=False)
                expect(done.returncode == 0, lambda: f"formatting failed:\n{self.log()}")
            self.process = subprocess.Popen(
                self.java("1g", *self.java_options, "kafka.Kafka", properties), stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        until(self.answers, READY_S_MAX, "Apache Kafka answers")

    def java(self, heap, *words):
        quiet = "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"
        return ["java", f"-Xmx{heap}", "-XX:TieredStopAtLevel=1", quiet, "-cp", os.path.join(ApacheKafka.jars, "*"), *words]

    def properties(self):
        kafka = self.address + "".join(f",{name}://{address}" for name, address in self.listeners.items())
        return {
            **SETTINGS,
            "controller.quorum.bootstrap.servers": self.controller,
            "listeners": f"PLAINTEXT://{kafka},CONTROLLER://{self.controller}",
            "advertised.listeners": f"PLAINTEXT://{kafka}",
            "log.dirs": self.data_dir,
            **self.settings,
        }

    def answers(self):
        """Ready once group requests work too. The first group request creates the offsets topic."""
        expect(self.alive(), lambda: f"Apache Kafka ended before it was ready:\n{self.log()}")
        try:
            with GroupWire(self.host_port, timeout_s=5) as wire:
                return wire.find_coordinator("ready") == 0
        except (OSError, AssertionError):
            return False
