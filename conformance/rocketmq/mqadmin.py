# SPDX-License-Identifier: Apache-2.0
"""Apache's mqadmin, unmodified. Each case runs commands and looks for patterns in their output."""

import itertools
import re

from case import Case, equal, expect, until
from program import Program
from remoting_clients import ADMIN, java
from wire import Wire

CLUSTER = "-c DefaultCluster"
DEADLINE_S = 120


class Tool:
    """mqadmin for one case. In a command, `NAME` is the case's own topic or group, and `BROKER` the broker's address."""

    def __init__(self, program, broker, name, user):
        self.program, self.broker, self.name, self.user = program, broker, name, user

    def output(self, command, user=None):
        words = command.replace("NAME", self.name).replace("BROKER", self.broker.broker_address).split()
        return self.ask("run", words=words, user=user or self.user)

    def ask(self, do, **fields):
        return self.program.ask(do, DEADLINE_S, address=";".join(self.broker.addresses), **fields)["printed"]

    def find(self, pattern, printed):
        return re.search(pattern.replace("NAME", self.name), printed, re.DOTALL)

    def run(self, command, pattern="success", user=None):
        printed = self.output(command, user)
        is_clean = "CODE" in pattern or "\n\tat " not in printed
        expect(is_clean and self.find(pattern, printed), f"{command}: no {pattern!r} in {printed[:3000]!r}")
        return self.find(pattern, printed)

    def shows(self, command, pattern):
        """Like `run`, for state that a client or Apache's broker updates in the background."""
        return until(lambda: self.find(pattern, self.output(command)), DEADLINE_S, lambda: repr(self.output(command)))

    def topic(self, options="-r 1 -w 1"):
        self.run(f"updateTopic {CLUSTER} -t NAME {options}")
        self.shows("topicRoute -t NAME", "broker-a")

    def send(self, options, user=None):
        return self.run(f"sendMessage -t NAME {options}", r"SEND_OK\s+(\w+)", user)[1]


def topics(tool):
    """updateTopic, topicList, topicRoute, topicClusterList, updateTopicPerm, deleteTopic"""
    tool.topic("-r 3 -w 3 -a +message.type=FIFO")
    tool.run(f"updateTopic {CLUSTER} -t NAME -a +message.type=WRONG", "CODE: 1 .*value is not in set")
    tool.run("topicList", "NAME")
    tool.run("topicClusterList -t NAME", "DefaultCluster")
    tool.run("updateTopic -b BROKER -t NAME -r 6 -w 2")
    tool.shows("topicRoute -t NAME", r'"readQueueNums":6.*"writeQueueNums":2')
    tool.run(f"updateTopicPerm {CLUSTER} -t NAME -p 4")
    tool.shows("topicRoute -t NAME", '"perm":4')
    tool.run(f"deleteTopic {CLUSTER} -t NAME")
    tool.shows("topicRoute -t NAME", "CODE: 17 ")


def groups(tool):
    """updateSubGroup, getConsumerConfig, setConsumeMode, deleteSubGroup"""
    tool.topic()
    tool.run(f"updateSubGroup {CLUSTER} -g NAME -r 3 -o true")
    tool.run("getConsumerConfig -g NAME", r"consumeMessageOrderly\s*=\s*true.*retryMaxTimes\s*=\s*3")
    tool.run(f"setConsumeMode {CLUSTER} -g NAME -t NAME -m POP")
    tool.run(f"deleteSubGroup {CLUSTER} -g NAME -r true")
    with Wire(tool.broker.broker_address) as wire:
        equal(f'"{tool.name}"'.encode() in wire.call(201)[1], False, "the deleted group is listed")


def messages(tool):
    """sendMessage, consumeMessage, printMsg, queryMsgByKey, ByOffset, ById and ByUniqueKey, queryCq, topicStatus"""
    tool.topic()
    unique_id = tool.send("-p hello -k order-7 -c paid")
    tool.shows("queryMsgByKey -t NAME -k order-7", unique_id)
    offset_id = tool.run("queryMsgByOffset -t NAME -b broker-a -i 0 -o 0", r"OffsetID:\s+(\w+).*paid")[1]
    tool.run(f"queryMsgById -t NAME -i {offset_id}", "order-7")
    tool.run(f"queryMsgByUniqueKey -t NAME -i {unique_id}", "order-7")
    tool.run("printMsg -t NAME", "BODY: hello")
    tool.run("consumeMessage -t NAME -c 1", "BODY: hello")
    tool.run("queryCq -t NAME -q 0 -i 0", "tagsCode=3433164")
    tool.run("topicStatus -t NAME", r"broker-a\s+0\s+0\s+1\s+20")


def offsets(tool):
    """resetOffsetByTime, skipAccumulatedMessage, cloneGroupOffset, consumerProgress, brokerConsumeStats, statsAll"""
    tool.topic()
    for group in ("NAME", "NAME-clone"):
        tool.run(f"updateSubGroup {CLUSTER} -g {group}")
        tool.run(f"updateTopic {CLUSTER} -t %RETRY%{group} -r 1 -w 1")
        tool.send("-p waiting")
    tool.shows("topicStatus -t NAME", r"broker-a\s+0\s+0\s+2\s")
    tool.run("skipAccumulatedMessage -g NAME -t NAME", r"broker-a\s+0\s+2")
    tool.shows("consumerProgress -g NAME", r"NAME\s+broker-a\s+0\s+2\s+2\s+0")
    tool.run("cloneGroupOffset -s NAME -d NAME-clone -t NAME")
    tool.shows("consumerProgress -g NAME-clone", r"NAME\s+broker-a\s+0\s+2\s+2\s+0")
    tool.run("brokerConsumeStats -b BROKER", r"NAME\s+NAME\s+broker-a\s+0\s+2\s+2\s+0")
    tool.run("resetOffsetByTime -g NAME -t NAME -s 1", r"broker-a\s+0\s+0")
    tool.run("consumerProgress -g NAME", r"NAME\s+broker-a\s+0\s+2\s+0\s+2")
    tool.run("statsAll -t NAME", r"NAME\s+NAME\s+2\s")


def clients(tool):
    """consumerConnection, consumerStatus, producerConnection, producer, and a message consumed on request"""
    tool.topic()
    client, offset_id = tool.ask("connect", name=tool.name).split()[-2:]
    tool.run("consumerConnection -g NAME", f"{re.escape(client)}.*JAVA.*CONSUME_PASSIVELY")
    tool.run(f"consumerStatus -g NAME -i {client}", "#Consumer MQ Detail#.*NAME")
    tool.run(f"queryMsgById -t NAME -i {offset_id} -g NAME -d {client}", "CR_SUCCESS")
    tool.shows("producerConnection -g NAME -t NAME", "JAVA")
    tool.run("producer -b BROKER", "NAME")


def broker(tool):
    """clusterList, brokerStatus, getBrokerConfig, updateBrokerConfig, getNamesrvConfig, updateKvConfig"""
    tool.run("clusterList", r"DefaultCluster\s+broker-a\s+0\s.*V5_5_0")
    tool.run("clusterList -m", r"DefaultCluster\s+broker-a\s+\d+")
    tool.run("brokerStatus -b BROKER", "putTps")
    tool.run(f"updateBrokerConfig {CLUSTER} -k transactionCheckMax -v 123")
    tool.run("getBrokerConfig -b BROKER", r"transactionCheckMax\s*=\s*123")
    tool.run("getNamesrvConfig", "listenPort")
    tool.run("updateKvConfig -s ORDER_TOPIC_CONFIG -k NAME -v broker-a:4")
    tool.run("updateOrderConf -m get -t NAME", "broker-a:4")
    tool.run("deleteKvConfig -s ORDER_TOPIC_CONFIG -k NAME")


def acl(tool):
    """createUser, getUser, listUser, updateUser, deleteUser, createAcl, getAcl, listAcl, updateAcl, deleteAcl"""
    tool.topic()
    tool.run(f"createUser {CLUSTER} -u NAME -p old-secret")
    tool.run(f"updateUser {CLUSTER} -u NAME -p NAME-secret")
    tool.run(f"getUser {CLUSTER} -u NAME", "NAME.*Normal")
    tool.run(f"listUser {CLUSTER}", r"admin\s+\S+\s+Super")
    tool.run(f"createAcl {CLUSTER} -s User:NAME -r Topic:NAME* -a Pub,Sub -d Allow")
    tool.run(f"getAcl {CLUSTER} -s User:NAME", r"Topic:NAME\*.*Pub.*Allow")
    tool.send("-p allowed", user=tool.name)
    tool.run("createUser -b BROKER -u NAME-2 -p stolen-secret -t Super", "CODE: 16 ", user=tool.name)
    tool.run(f"updateAcl {CLUSTER} -s User:NAME -r Topic:NAME* -a Sub -d Allow")
    tool.run(f"listAcl {CLUSTER}", r"User:NAME.*\[Sub\]")
    tool.run("sendMessage -t NAME -p denied", "CODE: 16 ", user=tool.name)
    tool.run(f"deleteAcl {CLUSTER} -s User:NAME")
    tool.run(f"deleteUser {CLUSTER} -u NAME")
    equal(tool.name in tool.output(f"listUser {CLUSTER}"), False, "the deleted user is listed")


def cases(shared):
    # The one JVM ends with this process, when its input closes.
    idle, numbers = [], itertools.count(1)

    def run(feature):
        program = idle.pop() if idle else Program(java(shared.program("java-5"), "Mqadmin"), "mqadmin")
        admin = ADMIN if feature is acl else None
        try:
            feature(Tool(program, shared.broker(admin), f"mqadmin-{next(numbers)}", admin and admin[0]))
        except BaseException:
            program.kill()
            raise
        idle.append(program)

    features = [topics, groups, messages, offsets, clients, broker, acl] if shared.includes("java-5") else []
    return [Case(f"rocketmq/mqadmin/{f.__name__}", "mqadmin", "5.5.0", f.__doc__, lambda f=f: run(f)) for f in features]
