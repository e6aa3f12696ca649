# SPDX-License-Identifier: Apache-2.0
"""A provider's tokens. These cases sign their own, so that they can choose every claim. `single_sign_on.py` has Keycloak."""

import base64
import json
import os
import socket
import subprocess
import tempfile
import time
import urllib.request

import pika
import psycopg

import cluster
import doors
from broker import Served
from case import equal, expect, until
from doors import WAIT_S, Device, api, cli, connect_amqp, publishes

DEVELOPER = "role:developer@/"


def url_safe(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


class Issuer:
    def __init__(self):
        self.folder = tempfile.mkdtemp(dir=Served.scratch)
        self.openssl("genrsa -out key 2048")
        modulus = bytes.fromhex(self.openssl("rsa -in key -noout -modulus").decode().removeprefix("Modulus="))
        self.settings = {"oauth.jwks": os.path.join(self.folder, "keys"), "oauth.issuer": "idp", "oauth.audience": "rabbitmq"}
        with open(self.settings["oauth.jwks"], "w", encoding="ascii") as file:
            json.dump({"keys": [{"kty": "RSA", "n": url_safe(modulus), "e": "AQAB"}]}, file)

    def openssl(self, words, given=b""):
        return subprocess.run(["openssl", *words.split()], input=given, cwd=self.folder, capture_output=True, check=True).stdout

    def token(self, *scopes, lifetime_s=3600, **claims):
        usual = {"iss": "idp", "aud": "rabbitmq", "sub": "ann", "exp": int(time.time()) + lifetime_s}
        claims = {**usual, "scope": " ".join(f"rabbitmq.{scope}" for scope in scopes), **claims}
        signed = ".".join(url_safe(json.dumps(part).encode()) for part in ({"alg": "RS256"}, claims))
        return f"{signed}.{url_safe(self.openssl('dgst -sha256 -sign key', signed.encode()))}"


def every_door():
    issuer = Issuer()
    with doors.start(issuer.settings) as broker:
        token = issuer.token(DEVELOPER)
        doors.check(broker, "any", token, True, "a developer")
        expect(doors.amqp(broker, "any", issuer.token(DEVELOPER, filler="x" * 23_000)), "a token of 31 KB")
        doors.check(broker, "any", issuer.token("role:viewer"), False, "a narrower token of the same user")
        doors.check(broker, "any", issuer.token(DEVELOPER, aud="other"), False, "a token for another application")
        doors.check(broker, "guest", issuer.token(sub="guest"), False, "the namesake of a local administrator")
        cli(broker, "rule", "add", "oidc:ann", "--deny", "all", "--topic", "*")
        doors.check(broker, "any", token, False, "a denial")
        with open(broker.nodes[0].log_path, encoding="utf-8") as log:
            expect("eyJ" not in log.read(), "a token is in the log")


def scopes():
    issuer = Issuer()
    with doors.start({**issuer.settings, "oauth.role_claims": "groups", "oauth.role_mapping": "CN=a b,O=c = viewer@shop"}) as broker:
        broker.operate("PUT", "namespaces/shop", {})
        token = issuer.token("write:%2F/t*", "write:*/amq.topic/u.{sub}.*", "tag:superuser", "alias:guest")
        for _ in broker.nodes:
            with connect_amqp(broker, "", token) as connection:
                tried = [("t", "k"), ("amq.topic", "u.ann.1"), ("amq.topic", "u.bob.1"), ("amq.direct", "k")]
                equal([publishes(connection, *it) for it in tried], [True, True, False, False], "the publishes")
        with connect_amqp(broker, "", issuer.token("read:*/*", "write:*/amq.topic/u.{sub}.*", sub="*")) as connection:
            expect(not publishes(connection, "amq.topic", "u.ann.1"), "a star in a claim is a wildcard")
        with connect_amqp(broker, "", issuer.token("write:*/amq.default")) as connection:
            expect(publishes(connection, "", "k"), "a scope for the default exchange")
        said = cli(broker, "rule", "check", "-", "write", "--topic", "t", given=token)
        equal(said, "allowed by the scope write:%2F/t*\noidc:ann brings write:%2F/t* write:*/amq.topic/u.ann.*\n", "the check")
        expect("has expired" in cli(broker, "rule", "check", "-", "read", "--topic", "t", given=issuer.token(lifetime_s=-1)), "the reason")

        member = issuer.token(groups=["CN=a b,O=c", "rabbitmq.role:administrator"])
        equal(api(broker, member, "GET", "whoami")[1]["roles"], ["viewer@shop"], "the roles")
        equal([api(broker, member, "GET", f"topics?namespace={it}")[0] for it in ("shop", "%2F")], [200, 403], "the vhosts")
        broker.operate("POST", "subjects/s/versions?namespace=shop", {"schema": '"int"'})
        for name in ("shop", "shop:any"):
            login = base64.b64encode(f"{name}:{issuer.token('role:viewer')}".encode()).decode()
            request = urllib.request.Request(f"http://{broker.http_address}/registry/subjects", headers={"authorization": f"Basic {login}"})
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as answer:
                equal(json.load(answer), ["s"], f"the subjects for the login name {name}")
        broker.operate("PUT", "users/oidc:ann", {"tags": ["disabled"]})
        until(lambda: api(broker, member, "GET", "whoami")[0] == 403, WAIT_S, "the refusal of a disabled user")

        broker.operate("PUT", "users/oidc:bob/limits", {"connections_max": 0})
        until(lambda: not doors.mqtt(broker, "any", issuer.token(DEVELOPER, sub="bob")), WAIT_S, "the quota")
        equal(api(broker, issuer.token("role:administrator", sub="eve"), "PUT", "users/oidc:eve/tokens/x", {})[0], 404, "a lasting token")
        equal(api(broker, issuer.token(DEVELOPER, sub="eve"), "PUT", "topics/new", {})[0], 204, "a new topic")
        until(lambda: "topic new" in cli(broker, "audit", "--user", "oidc:eve"), WAIT_S, "the audit line")


def expiry():
    """Connections end or renew, and a trigger stops until its owner's next login."""
    issuer = Issuer()
    with doors.start(issuer.settings) as broker:
        node = broker.nodes[0]
        broker.operate("PUT", "topics/source", {})
        short, owner = (issuer.token(DEVELOPER, lifetime_s=8, sub=name) for name in ("ann", "owner"))
        ending, renewing = (connect_amqp(broker, "", short) for _ in range(2))
        renewing.update_secret(issuer.token("write:*/amq.direct"), "renewal")
        with Device(broker.served_at("mqtt"), "", short) as device:
            status, answer = api(broker, owner, "PUT", "triggers/copy", {"topic": "source", "targets": [{"queue": "q"}]})
            equal(status, 200, answer)
            node.operate("POST", "topics/source/records", {"value": "1"})
            until(lambda: node.operate("GET", "queues/q")["ready"] == 1, WAIT_S, "the first copy")
            equal(device.ends.get(timeout=WAIT_S).value, 0xA0, "the reason of MQTT's end")
        equal(closing_code(lambda: ending.sleep(WAIT_S)), 320, "the end of AMQP")
        equal([publishes(renewing, name) for name in ("amq.direct", "t")], [True, False], "the rights of the new token")
        equal(closing_code(lambda: renewing.update_secret(issuer.token(DEVELOPER, sub="bob"), "theft")), 530, "another user's token")

        until(lambda: "no valid login" in cli(broker, "rule", "check", "oidc:owner", "read", "--topic", "t"), WAIT_S, "the lease's end")
        until(lambda: node.operate("GET", "triggers/copy")["state"] != "running", WAIT_S, "the trigger's stop")
        node.operate("POST", "topics/source/records", {"value": "2"})
        equal(api(broker, issuer.token(DEVELOPER, sub="owner"), "GET", "whoami")[0], 200, "the next login")
        broker.kill()
        broker.start()
        node.operate("POST", "topics/source/records", {"value": "3"})
        until(lambda: node.operate("GET", "queues/q")["ready"] == 3, WAIT_S, "all copies")


def closing_code(call):
    try:
        return call()
    except pika.exceptions.ConnectionClosedByBroker as close:
        return close.reply_code


def silent_provider():
    cluster.needs_one_node("every node has its own keys")
    issuer = Issuer()
    with socket.create_server(("127.0.0.1", 0)) as silent:
        address = f"http://127.0.0.1:{silent.getsockname()[1]}"
        with doors.start({"oauth.issuer": address, "oauth.audience": "rabbitmq"}) as broker:
            doors.check(broker, "guest", "guest", True, "a local user", doors.WITH_PASSWORDS)
            equal(api(broker, issuer.token(DEVELOPER, iss=address), "GET", "whoami")[0], 503, "a token that nobody can judge")
            until(lambda: "identity provider" in cli(broker, "doctor"), WAIT_S, "the finding")


def sql():
    """`cargo xtask test --only sql` runs this case, with a broker that has the worker."""
    issuer = Issuer()
    with socket.create_server(("127.0.0.9", 0)) as reserved:
        host, port = reserved.getsockname()
    with doors.start({**issuer.settings, "sql.bind": f"{host}:{port}"}) as broker:

        def run(token, statement):
            try:
                with psycopg.connect(host=host, port=port, user="any", password=token, dbname="/", autocommit=True) as connection:
                    cursor = connection.execute(statement)
                    return cursor.fetchall() if cursor.description else []
            except psycopg.Error as error:
                return error

        broker.operate("POST", "topics/t/records", {"value": '{"n": 1}'})
        viewer = issuer.token("role:viewer", padding="x" * 4000)
        until(lambda: "refused" not in str(run(viewer, "SELECT 1")), WAIT_S, "the worker")
        equal(run(viewer, "SELECT n FROM t"), [(1,)], "a viewer's query")
        job = "CREATE MATERIALIZED VIEW v AS SELECT n, count(*) AS c FROM t GROUP BY n"
        equal(run(issuer.token(DEVELOPER), job), [], "a developer's job")
        until(lambda: run(viewer, "SELECT c FROM v") == [(1,)], WAIT_S, "the job's row")
        for token, statement in [(viewer, job.replace(" v ", " w ")), (issuer.token("read:*/other"), "SELECT n FROM t")]:
            expect(isinstance(run(token, statement), psycopg.Error), f"a narrower token of the same user may {statement}")


CASES = [every_door, scopes, expiry, silent_provider]
