# SPDX-License-Identifier: Apache-2.0
"""The two brokers under test. Each has `address` (the name server), `broker_address` and `grpc_address`.
Clients get `address_list` or `grpc_address_list`, which name several addresses.

Both check half messages every second. Apache also gets the switches for the features that are off by default.
With `admin`, a pair of name and secret, a broker demands signatures and has that one user.
"""

import json
import os
import subprocess

import cluster
from broker import Broker, Served
from case import expect, until
from ports import free_port
from wire import AUTH_CREATE_USER, Wire

JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xshare:auto"]
ADMIN = ("admin", "admin-secret")
READY_S_MAX = 180


class Polylog(Broker):
    protocol = "rocketmq"
    broker_address = grpc_address = Broker.address

    def __init__(self, settings=None, admin=None):
        quick_checks = {"rocketmq.transaction_timeout_ms": "1s", "rocketmq.transaction_check_ms": "1s"}
        super().__init__({**quick_checks, **(settings or {})})
        self.admin = admin
        if admin:
            with Wire(self.address) as wire:
                wire.call(AUTH_CREATE_USER, {"username": admin[0]}, {"password": admin[1], "userType": "Super"})
            self.kill()
            self.start({"auth.require_login": "true"})

    def node_settings(self):
        """Old clients subtract 2 from the port of each node."""
        port = free_port()
        return {"rocketmq.bind": f"127.0.0.1:{port}", "rocketmq.vip_bind": f"127.0.0.1:{port - 2}"}

    @property
    def address_list(self):
        return ";".join(self.addresses if cluster.IS_ON else [one["address"] for one in self.ready["rocketmq"]])

    grpc_address_list = address_list

    def demoted(self):
        """mqadmin also reads and changes the broker's settings."""
        for action in ("describe", "alter_settings"):
            self.operate("POST", "rules", {"user": "guest", "effect": "allow", "action": action, "resource": "namespace"})
        return super().demoted()


class Apache(Served):
    """A name server, and a proxy with its broker in one process."""

    brand = "Apache RocketMQ"
    # The folder of the jars.
    jars = None
    stop_s_max = 60

    def __init__(self, settings=None, admin=None):
        super().__init__({**(secured(*admin) if admin else {}), **(settings or {})})
        self.ports = {name: free_port() for name in ("names", "broker", "replicas", "grpc", "proxy")}
        self.host_port = ("127.0.0.1", self.ports["names"])
        self.broker_address, self.grpc_address = (f"127.0.0.1:{self.ports[name]}" for name in ("broker", "grpc"))
        # One name server and one proxy stand for two.
        self.address_list, self.grpc_address_list = (f"{one};{one}" for one in (self.address, self.grpc_address))
        self.admin = admin
        os.makedirs(self.data_dir)
        names = self.file("namesrv.conf", lines({"listenPort": self.ports["names"], "bindAddress": "127.0.0.1"}))
        self.name_server = self.java("namesrv.NamesrvStartup", "-c", names)
        try:
            until(lambda: accepts(self.address), READY_S_MAX, self.log)
            self.start()
        except BaseException:
            self.stop()
            raise

    def start(self, settings=None):
        self.settings.update(settings or {})
        proxy = {
            "rocketMQClusterName": "DefaultCluster",
            "grpcServerPort": self.ports["grpc"],
            "remotingListenPort": self.ports["proxy"],
            "localServeAddr": "127.0.0.1",
            "remotingAccessAddr": "127.0.0.1",
        }
        files = ["-bc", self.file("broker.conf", lines(self.config())), "-pc", self.file("proxy.json", json.dumps(proxy))]
        self.process = self.java("proxy.ProxyStartup", "-n", self.address, "-pm", "local", *files)
        until(self.is_ready, READY_S_MAX, self.log)
        with Wire(self.address) as wire:
            wire.await_route("TBW102")

    def config(self):
        switches = ["enablePropertyFilter", "recallMessageEnable", "traceTopicEnable", "enableLmq", "enableMultiDispatch"]
        return {
            "brokerName": "broker-a",
            "brokerIP1": "127.0.0.1",
            "brokerIP2": "127.0.0.1",
            "bindAddress": "127.0.0.1",
            "listenPort": self.ports["broker"],
            "haListenPort": self.ports["replicas"],
            "namesrvAddr": self.address,
            "mappedFileSizeCommitLog": 64 << 20,
            "diskMaxUsedSpaceRatio": 95,
            # On a busy machine Apache would otherwise refuse sends that waited for 200 ms.
            "brokerFastFailureEnable": "false",
            "transactionTimeOut": 1000,
            "transactionCheckInterval": 1000,
            "transactionCheckMax": 120,
            **dict.fromkeys(switches, "true"),
            **self.settings,
        }

    def is_ready(self):
        expect(self.alive(), lambda: f"Apache RocketMQ ended before it was ready:\n{self.log()}")
        return accepts(self.grpc_address)

    def java(self, main, *arguments):
        homes = [f"-D{name}={self.data_dir}" for name in ("user.home", "rocketmq.home.dir")]
        opens = [f"--add-opens=java.base/{name}=ALL-UNNAMED" for name in ("java.nio", "sun.nio.ch", "jdk.internal.ref")]
        command = [*JAVA, "-Xmx1500m", *homes, *opens, "-cp", f"{Apache.jars}/*", f"org.apache.rocketmq.{main}"]
        with open(self.log_path, "ab") as log:
            return subprocess.Popen([*command, *arguments], stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def file(self, name, text):
        path = os.path.join(self.data_dir, name)
        with open(path, "w", encoding="ascii") as file:
            file.write(text)
        return path

    def stop(self):
        for process in filter(None, (self.process, self.name_server)):
            process.kill()
            process.wait(self.stop_s_max)
        if self.process:
            super().stop()

    def __exit__(self, kind, value, trace):
        self.stop()


def secured(name, secret):
    package = "org.apache.rocketmq.auth"
    return {
        "authenticationEnabled": "true",
        "authorizationEnabled": "true",
        "authenticationMetadataProvider": f"{package}.authentication.provider.LocalAuthenticationMetadataProvider",
        "authorizationMetadataProvider": f"{package}.authorization.provider.LocalAuthorizationMetadataProvider",
        "initAuthenticationUser": json.dumps({"username": name, "password": secret}),
        "innerClientAuthenticationCredentials": json.dumps({"accessKey": name, "secretKey": secret}),
    }


def lines(settings):
    return "".join(f"{name}={value}\n" for name, value in settings.items())


def accepts(address):
    try:
        with Wire(address):
            return True
    except OSError:
        return False
