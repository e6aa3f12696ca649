# SPDX-License-Identifier: Apache-2.0
"""Apache's mqadmin, unmodified. Each case runs commands and looks for patterns in their output."""

import itertools
import json
import os
import re

from broker import Served
from brokers import ADMIN
from case import Case, equal, expect, until
from page import COMMANDS_NOT_RUN
from program import Program
from remoting_clients import java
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

    def refuses(self, command, reason):
        printed = self.output(command)
        expect(self.find(f"not supported: [^\n]*{reason}", printed), f"{command}: no {reason!r} in {printed[:3000]!r}")

    def file(self, content):
        path = os.path.join(Served.scratch, f"{self.name}.json")
        with open(path, "w", encoding="utf-8") as file:
            json.dump(content, file)
        return path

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
    """sendMessage, consumeMessage, printMsg, queryMsgByKey, queryMsgByOffset, queryMsgById, queryMsgByUniqueKey, queryCq,
    topicStatus"""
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
    """clusterList, brokerStatus, getBrokerConfig, updateBrokerConfig, getNamesrvConfig, updateKvConfig,
    updateOrderConf, deleteKvConfig"""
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
    tool.run(f"updateUser {CLUSTER} -u NAME -s disable")
    tool.run("sendMessage -t NAME -p disabled", "CODE: 16 ", user=tool.name)
    tool.run(f"updateUser {CLUSTER} -u NAME -s enable")
    tool.run(f"updateAcl {CLUSTER} -s User:NAME -r Topic:NAME* -a Sub -d Allow")
    tool.run(f"listAcl {CLUSTER}", r"User:NAME.*\[Sub\]")
    tool.run("sendMessage -t NAME -p denied", "CODE: 16 ", user=tool.name)
    tool.run(f"deleteAcl {CLUSTER} -s User:NAME")
    tool.run(f"deleteUser {CLUSTER} -u NAME")
    equal(tool.name in tool.output(f"listUser {CLUSTER}"), False, "the deleted user is listed")


def figures(tool):
    """a consuming group's rates, and its clients' ports and heartbeats"""
    tool.topic()
    tool.ask("connect", name=tool.name)
    positive = r"(?!0\.00)\d+\.\d\d"
    tool.shows("consumerProgress -g NAME", f"Consume TPS: {positive}")
    tool.shows("statsAll -t NAME", rf"NAME\s+NAME\s+\d+\s+{positive}\s+{positive}\s+1\s+1\s")
    tool.shows("producer -b BROKER", r"group \(NAME\)[^\n]*remoteIP=[^,]*:[1-9][^\n]*lastUpdateTimestamp=[1-9]")
    tool.run("consumerConnection -g NAME", r"127.0.0.1:[1-9]")
    tool.run("brokerStatus -b BROKER", r"bootTimestamp\s*: [1-9].*commitLogDirCapacity\s*: Total.*runtime\s*: \[ 0 days")


def scripts(tool):
    """printMsgByQueue, allocateMQ, checkMsgSendRT, sendMsgStatus, queryMsgTraceById, cleanExpiredCQ, cleanUnusedTopic,
    deleteExpiredCommitLog, updateNamesrvConfig, wipeWritePerm, addWritePerm, exportMetadata, exportConfigs,
    exportMetrics"""
    tool.topic()
    tool.run(f"updateSubGroup {CLUSTER} -g NAME")
    tool.send("-p hello")
    tool.run("printMsgByQueue -t NAME -a broker-a -i 0 -p true -d true", "BODY: hello")
    tool.run("allocateMQ -t NAME -i 10.0.0.1", "10.0.0.1.*broker-a")
    tool.run("checkMsgSendRT -t NAME -a 2", "true.*true")
    tool.run("sendMsgStatus -b broker-a -c 1", "SEND_OK")
    tool.run("topicRoute -t RMQ_SYS_TRACE_TOPIC", "broker-a")
    trace = ["Pub", "1", "region", "traced-group", tool.name, "0AB1", "tag", "key", "host:1", "5", "7", "0", "0AB2", "true"]
    with Wire(tool.broker.broker_address) as wire:
        fields = {"topic": "RMQ_SYS_TRACE_TOPIC", "queueId": 0, "sysFlag": 0, "flag": 0, "bornTimestamp": 1}
        wire.call(10, {**fields, "properties": "KEYS\x010AB1\x02"}, ("\x01".join(trace) + "\x02").encode())
    tool.run("queryMsgTraceById -i 0AB1", "Pub.*traced-group")
    for command in ("cleanExpiredCQ", "cleanUnusedTopic", "deleteExpiredCommitLog"):
        tool.run(f"{command} -b BROKER")
    tool.run("updateNamesrvConfig -k transactionCheckMax -v 15")
    # Another name leaves the routes of the other cases alone.
    tool.run("wipeWritePerm -b broker-z", "OK, 0")
    tool.run("addWritePerm -b broker-a", "OK, [1-9]")
    for command in ("exportMetadata", "exportConfigs", "exportMetrics"):
        tool.run(f"{command} {CLUSTER} -f {Served.scratch}/NAME")
    tool.run("clusterList", r"DefaultCluster\s+broker-a\s+0\s")
    tool.run("brokerStatus -b BROKER", "bootTimestamp")


def scripts_5(tool):
    """updateTopicList, updateSubGroupList, haStatus, getColdDataFlowCtrInfo, removeColdDataFlowCtrGroupConfig"""
    tool.run(f"updateTopicList {CLUSTER} -f " + tool.file([{"topicName": tool.name, "readQueueNums": 3}]))
    tool.shows("topicRoute -t NAME", '"readQueueNums":3')
    tool.run(f"updateSubGroupList {CLUSTER} -f " + tool.file([{"groupName": tool.name, "retryMaxTimes": 4}]))
    tool.run("getConsumerConfig -g NAME", r"retryMaxTimes\s*=\s*4")
    tool.run(f"haStatus {CLUSTER}", r"#MasterAddr.*#SlaveNum\s+0")
    tool.run(f"getColdDataFlowCtrInfo {CLUSTER}", "runtimeTable")
    tool.run(f"removeColdDataFlowCtrGroupConfig {CLUSTER} -g NAME")


def lite(tool):
    """getBrokerLiteInfo, getParentTopicInfo, getLiteTopicInfo, getLiteGroupInfo, getLiteClientInfo, triggerLiteDispatch"""
    tool.topic("-r 1 -w 1 -a +message.type=LITE,+lite.topic.expiration=30")
    with Wire(tool.broker.broker_address) as wire:
        wire.create_group(tool.name, attributes={"+lite.bind.topic": tool.name})
        fields = {"queueId": 0, "sysFlag": 0, "flag": 0, "bornTimestamp": 1, "properties": "__LITE_TOPIC\x01chat\x02"}
        wire.call(10, {"topic": tool.name, **fields}, b"hello")
        poll = {"queueId": 0, "maxMsgNums": 1, "invisibleTime": 600_000}
        wire.call(200_050, {"topic": f"%LMQ%${tool.name}$chat", "consumerGroup": tool.name, **poll})
    tool.run(f"getBrokerLiteInfo {CLUSTER} -d", '"NAME":30')
    tool.run("getParentTopicInfo -p NAME", r"broker-a\s+30\s+1\s+\d+\s+\[NAME\]")
    tool.run("getLiteTopicInfo -p NAME -l chat", r"broker-a\s+0\s+1\s+20")
    tool.run("getLiteGroupInfo -p NAME -g NAME", r"Total Lag Count: 1\n.*chat\s+1\s")
    tool.run("getLiteClientInfo -p NAME -g NAME -c nobody", r"broker-a\s+N/A")
    tool.run("triggerLiteDispatch -p NAME -g NAME", "dispatched")


def refused(tool):
    """refused with a reason: updateStaticTopic, addBroker, removeBroker, resetMasterFlushOffset, getBrokerEpoch,
    getSyncStateSet, getControllerMetaData, getControllerConfig, updateControllerConfig, electMaster,
    cleanBrokerMetadata, updateColdDataFlowCtrGroupConfig, setCommitLogReadAheadMode, exportPopRecord,
    rocksDBConfigToJson, checkRocksdbCqWriteProgress, switchTimerEngine"""
    for command, reason in {
        f"updateStaticTopic {CLUSTER} -t NAME -qn 1": "static topics",
        "addBroker -c BROKER -b broker.conf": "containers",
        "removeBroker -c BROKER -b DefaultCluster:broker-a:0": "containers",
        "resetMasterFlushOffset -b BROKER -o 0": "slave",
        f"getBrokerEpoch {CLUSTER}": "controller",
        "getSyncStateSet -a BROKER -b broker-a": "controller",
        "getControllerMetaData -a BROKER": "controller",
        "getControllerConfig -a BROKER": "controller",
        "updateControllerConfig -a BROKER -k key -v value": "controller",
        f"electMaster -a BROKER -b 1 -bn broker-a {CLUSTER}": "controller",
        f"cleanBrokerMetadata -a BROKER -bn broker-a {CLUSTER}": "controller",
        "updateColdDataFlowCtrGroupConfig -b BROKER -g NAME -v 1": "quota",
        "setCommitLogReadAheadMode -b BROKER -m 1": "read-ahead",
        "exportPopRecord -b BROKER": "RocksDB",
        "rocksDBConfigToJson -b BROKER": "RocksDB",
        f"checkRocksdbCqWriteProgress {CLUSTER} -n BROKER": "RocksDB",
        "switchTimerEngine -b BROKER -e R": "one engine",
    }.items():
        tool.refuses(command, reason)


def acl_1(tool):
    """refused with a reason: updateAclConfig, deleteAclConfig, clusterAclConfigVersion, updateGlobalWhiteAddr"""
    for command in ("updateAclConfig -a NAME -s NAME", "deleteAclConfig -a NAME", "clusterAclConfigVersion"):
        tool.refuses(f"{command} -b BROKER", "import-rocketmq")
    tool.refuses("updateGlobalWhiteAddr -g 10.0.0.1 -b BROKER", "import-rocketmq")


def listed(tool):
    """this page names every command"""
    commands = re.findall(r"^   (\w+) +\S", tool.output(""), re.MULTILINE)
    named = re.findall(r"\w+", " ".join([*(feature.__doc__ for feature in [*USUAL, *LONG, acl_1]), *COMMANDS_NOT_RUN]))
    expect(len(commands) > 50, f"mqadmin lists only {commands}")
    equal(sorted(set(commands) - set(named)), [], "the commands without a case")


USUAL = [topics, groups, messages, offsets, clients, broker, acl]
# A run of all tests leaves these out, and so does a run against Apache RocketMQ.
LONG = [figures, scripts, scripts_5, lite, refused, listed]


def cases(shared):
    # Each version's one JVM ends with this process, when its input closes.
    idle, numbers = {}, itertools.count(1)

    def run(client, feature):
        command = java(shared.program(client), {"java-5": "Mqadmin", "java-4": "Mqadmin4"}[client])
        program = idle.pop(client, None) or Program(command, "mqadmin")
        admin = ADMIN if feature is acl else None
        try:
            feature(Tool(program, shared.broker(admin), f"mqadmin-{next(numbers)}", admin and admin[0]))
        except BaseException:
            program.kill()
            raise
        idle[client] = program

    def case(client, prefix, version, feature):
        name, title = f"rocketmq/mqadmin/{prefix}{feature.__name__}", " ".join(feature.__doc__.split())
        tool = "mqadmin" if client == "java-5" else "older mqadmin"
        return Case(name, tool, version, title, lambda: run(client, feature), "mqadmin", peer=feature in USUAL)

    new = (USUAL if shared.quick else USUAL + LONG) if shared.includes("java-5") else []
    old = [scripts, acl_1, listed] if shared.includes("java-4") else []
    return [case("java-5", "", "5.5.1", one) for one in new] + [case("java-4", "4-", "4.9.8", one) for one in old]
