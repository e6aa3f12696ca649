# SPDX-License-Identifier: Apache-2.0
"""Logs unmodified clients in with each mechanism, and manages SCRAM users with kafka-configs.

A client's `log_in(login)` connects, writes a record, waits `wait_ms`, and writes a second record, all without retries.
Must not know: which broker is under test.
"""

import atexit
import functools
import shutil
import threading
import uuid
from typing import NamedTuple

from case import Case, Refused, Skip, equal, expect, until
from clients import Confluent, FranzGo, Java, KafkaJs, KafkaPython
from secured import Secured, password
from tools import CONFIGS, KafkaTools, says
from wire import Wire

CLIENTS = [Confluent, KafkaPython, KafkaJs, Java, FranzGo]
LIFETIME_MS = 4000


class Login(NamedTuple):
    address: str
    # A SASL mechanism, or "TLS" for a client certificate.
    mechanism: str
    user: str
    # The password, the token, or the PEM file with key and certificate.
    secret: str
    authority: str
    topic: str
    wait_ms: int


class Brokers:
    """Starts one secured broker for each login lifetime, on first use."""

    def __init__(self, kind):
        self.kind, self.started, self.lock = kind, {}, threading.Lock()

    def get(self, lifetime_ms=0):
        with self.lock:
            if lifetime_ms not in self.started:
                self.started[lifetime_ms] = Secured(self.kind, login_lifetime_ms=lifetime_ms)
                atexit.register(self.started[lifetime_ms].broker.stop)
            return self.started[lifetime_ms]


def attempt(secured, client, mechanism, secret, user="ann", wait_ms=0):
    """Returns the client's error, or None after both records have arrived."""
    topic = f"login.{uuid.uuid4().hex}"
    address = secured.tls_address if mechanism == "TLS" else secured.sasl_address
    with Wire(secured.broker.host_port) as wire:
        wire.made(topic)
        try:
            client.log_in(Login(address, mechanism, user, secret, secured.path("ca.pem"), topic, wait_ms))
        except Refused as refused:
            return str(refused)
        equal(wire.list_offset(topic, -1), 2, "records written")
    return None


def right_and_wrong(mechanism, brokers, client):
    secured = brokers.get()
    right, wrong = password("ann"), password("bob")
    if mechanism == "OAUTHBEARER":
        right, wrong = secured.token("ann"), secured.token("ann", audience="another")
    equal(attempt(secured, client, mechanism, right), None, "the error with the right secret")
    error = attempt(secured, client, mechanism, wrong) or "none"
    expect("authentication" in error.lower() or "sasl" in error.lower() or "oauth" in error.lower(), f"a wrong secret's error: {error}")


def certificate(brokers, client):
    secured = brokers.get()
    equal(attempt(secured, client, "TLS", secured.path("client.pem")), None, "the error")


def reauthentication(brokers, client):
    error = attempt(brokers.get(LIFETIME_MS), client, "SCRAM-SHA-256", password("ann"), wait_ms=LIFETIME_MS + 200)
    equal(error, None, "the error after the first login has expired")


# Name, title on the page, case.
FEATURES = [
    *(
        (f"login {name}", f"SASL {name}: a right and a wrong secret", functools.partial(right_and_wrong, name))
        for name in ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER")
    ),
    ("login certificate", "A client certificate", certificate),
    ("login again", "Writes on after the login has expired (KIP-368)", reauthentication),
]


def scram_users(brokers, _):
    secured = brokers.get()
    tools, client = KafkaTools(secured.broker.address), Confluent(secured.broker.address)
    bob = (CONFIGS, "--entity-type", "users", "--entity-name", "bob")

    def logs_in(secret):
        return attempt(secured, client, "SCRAM-SHA-512", secret, user="bob") is None

    try:
        says(tools.well(*bob, "--alter", "--add-config", "SCRAM-SHA-512=[iterations=8192,password=new]"), "Completed")
        until(lambda: logs_in("new"), 60, "the new password works")
        expect(not logs_in(password("bob")), "the old password still works")
        says(tools.well(*bob, "--describe"), "SCRAM-SHA-256=iterations=4096", "SCRAM-SHA-512=iterations=8192")
        says(tools.well(CONFIGS, "--entity-type", "users", "--describe"), "'ann'", "'bob'")
        tools.well(*bob, "--alter", "--delete-config", "SCRAM-SHA-512")
        until(lambda: not logs_in("new"), 60, "the deleted credential fails")
        tools.fails("ResourceNotFoundException", *bob, "--alter", "--delete-config", "SCRAM-SHA-512")
    finally:
        tools.close()
        client.close()


def cases(shared):
    brokers = Brokers(shared.kind)

    def case(kind, program, name, feature, check):
        missing = shared.absent.get(program) or (None if shutil.which("openssl") else "openssl is not installed")

        def run():
            if missing:
                raise Skip(missing)
            check(brokers, shared.client(kind) if kind in CLIENTS else None)

        return Case(f"kafka/{kind.name}/{name}", kind.name, "" if missing else kind.version, feature, run)

    for kind in CLIENTS:
        yield from (case(kind, kind.name, name, name, check) for name, _, check in FEATURES)
    yield case(KafkaTools, "apache-kafka", "login users", "kafka-configs: SCRAM credentials of users", scram_users)
