# SPDX-License-Identifier: Apache-2.0
"""Client certificates: their distinguished names, Kafka's mapping rules, and revocation lists."""

import contextlib
import http.client
import json
import os
import ssl
import subprocess
import tempfile

from confluent_kafka import admin

import cluster
import doors
from broker import Served
from case import equal, expect, until
from doors import WAIT_S, Device

SUBJECTS = {
    "server": "/CN=broker",
    "prod": "/O=Example/OU=prod/CN=shop",
    "test": "/O=Example/OU=test/CN=shop",
    "forged": "/O=Example/CN=shop,OU=prod",
    "mail": "/emailAddress=a@b/CN=mail",
    "external": "/CN=oidc:ann",
}
RULES = "RULE:^CN=([a-z]*),OU=(.*?),.*$/$2_$1/U"


class Authority:
    def __init__(self):
        cluster.needs_one_node("the listeners come from one settings file")
        self.folder = tempfile.mkdtemp(dir=Served.scratch)
        new = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
        self.openssl(f"{new} -subj /CN=ca -addext keyUsage=keyCertSign,cRLSign -keyout ca.key -out ca")
        leaf = f"{new} -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1 -keyout - -CA ca -CAkey ca.key"
        for name, subject in SUBJECTS.items():
            self.write(name, self.openssl(f"{leaf} -subj {subject}"))
        self.write("index", "")
        self.write("number", "01\n")
        self.write("ca.cnf", "[ca]\ndefault_ca=own\n[own]\ndatabase=index\ncrlnumber=number\ncertificate=ca\nprivate_key=ca.key\ndefault_md=sha256\n")
        self.publish_list()

    def path(self, name):
        return os.path.join(self.folder, name)

    def write(self, name, text):
        with open(self.path(name), "w", encoding="ascii") as file:
            file.write(text)

    def openssl(self, words):
        return subprocess.run(["openssl", *words.split()], cwd=self.folder, capture_output=True, text=True, check=True).stdout

    def publish_list(self):
        self.openssl("ca -config ca.cnf -gencrl -crldays 2 -out crl")

    def broker(self, more=""):
        files = {"certificate": "server", "key": "server", "client_ca": "ca", "client_crl": "crl"}
        tls = "".join(f'tls_{key} = "{self.path(name)}"\n' for key, name in files.items())
        listeners = {"plain": "", "tls": f"{tls}admit_any_certificate = true\n{more}\n"}
        tables = [f'[[{protocol}.listener]]\nname = "{name}"\nbind = "127.0.0.1:0"\n{lines}' for protocol in ("kafka", "mqtt") for name, lines in listeners.items()]
        self.write("polylog.toml", f'[http]\ntls_bind = "127.0.0.1:0"\n{tls}{more}\n' + "".join(tables))
        return doors.start({}, arguments=["--config", self.path("polylog.toml")])

    def writers(self, broker, topic="t"):
        usual = {"bootstrap.servers": broker.ready["kafka"][1]["address"], "security.protocol": "ssl", "ssl.ca.location": self.path("ca")}
        files = {name: dict.fromkeys(("ssl.certificate.location", "ssl.key.location"), self.path(name)) for name in list(SUBJECTS)[1:]}
        return [name for name in files if doors.produce({**usual, **files[name]}, topic)]

    def context(self, name):
        context = ssl.create_default_context(cafile=self.path("ca"))
        context.load_cert_chain(self.path(name))
        return context


def moved_acls():
    authority = Authority()
    with authority.broker() as broker:
        broker.operate("PUT", "topics/open", {})
        client = admin.AdminClient({"bootstrap.servers": broker.served_at("kafka")})
        for topic, name, effect in [
            ("t", "CN=shop,OU=prod,O=Example", "ALLOW"),
            ("t", "CN=mail,1.2.840.113549.1.9.1=#1603614062", "ALLOW"),
            ("t", "oidc:ann", "ALLOW"),
            ("open", "*", "ALLOW"),
            ("open", "CN=shop,OU=test,O=Example", "DENY"),
            ("open", "mail", "DENY"),
        ]:
            acl = admin.AclBinding("TOPIC", topic, "LITERAL", f"User:{name}", "*", "ALL", effect)
            client.create_acls([acl])[acl].result(WAIT_S)
        wanted = [["prod", "mail"], ["prod", "forged", "external"]]
        equal([authority.writers(broker, topic) for topic in ("t", "open")], wanted, "the writers")
        expect("CN=shop,OU=test,O=Example" in broker.log().split("access denied", 1)[1], "the log lacks the whole name")
        broker.operate("PUT", "users/shop", {})
        equal([authority.writers(broker, topic) for topic in ("t", "open")], wanted, "the writers, with an account of the common name")


def mapping_and_revocation():
    authority = Authority()
    with authority.broker(f"principal_mapping_rules = '{RULES}'") as broker:
        for name in ("PROD_SHOP", "TEST_SHOP", "mail"):
            broker.operate("PUT", f"users/{name}", {"roles": ["developer@/"]})
        equal(authority.writers(broker), ["prod", "test"], "the writers")
        https = http.client.HTTPSConnection(broker.ready["https"], context=authority.context("test"), timeout=WAIT_S)

        def whoami():
            with contextlib.suppress(OSError):
                https.request("GET", "/v1/whoami")
                return json.loads(https.getresponse().read())["name"]

        equal(whoami(), "TEST_SHOP", "the user of HTTPS")
        kept, revoked = (Device(broker.ready["mqtt"][1]["address"], tls=authority.context(name)) for name in ("prod", "test"))
        with kept, revoked:
            expect(revoked.publishes("a"), "the publish before the revocation")
            authority.openssl("ca -config ca.cnf -revoke test")
            authority.publish_list()
            revoked.ends.get(timeout=WAIT_S)
            until(lambda: whoami() is None, WAIT_S, "the end of the open HTTPS connection")
            expect(kept.publishes("a"), "the publish of the other device")
        authority.write("crl", "")
        until(lambda: "keeps its old certificate" in broker.log(), WAIT_S, "the warning about an empty list")
        equal(authority.writers(broker), ["prod"], "the writers after the revocation")


CASES = [moved_acls, mapping_and_revocation]
