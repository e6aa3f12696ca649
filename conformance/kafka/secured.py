# SPDX-License-Identifier: Apache-2.0
"""Starts either broker with users, a SASL listener and a listener for client certificates.

Owns: the keys, certificates and tokens of a run, and each broker's way to configure them.
Must not know: any client.

The broker's ordinary listener stays open to an all-powerful client without credentials, which prepares the cases.
"""

import base64
import hashlib
import json
import os
import struct
import subprocess
import tempfile
import time
import urllib.request

from apache_kafka import ApacheKafka
from broker import Broker, Served
from case import equal
from ports import free_port
from wire import Wire

ISSUER = "https://issuer.example"
AUDIENCE = "broker"
SECURITY = "org.apache.kafka.common.security."


def password(user):
    return f"{user}-secret"


class Secured:
    """A broker of class `kind` whose `users` log in at `sasl_address` with any mechanism.

    With `permitted`, the users may use every topic and group. Otherwise they have no rights until they get ACLs.
    """

    def __init__(self, kind, users=("ann", "bob"), permitted=True, login_lifetime_ms=0):
        self.folder = tempfile.mkdtemp(prefix="secured-", dir=Served.scratch)
        self.make_keys(users[0])
        start = self.start_apache if kind is ApacheKafka else self.start_polylog
        start(users, permitted, login_lifetime_ms)

    def __enter__(self):
        return self

    def __exit__(self, *raised):
        self.broker.__exit__(*raised)

    def path(self, name):
        return os.path.join(self.folder, name)

    def token(self, user, audience=AUDIENCE):
        """A JSON Web Token that is valid for an hour."""
        now = int(time.time())
        claims = {"iss": ISSUER, "aud": audience, "sub": user, "iat": now, "exp": now + 3600}
        signed = ".".join(url_safe(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "one"}, claims))
        return f"{signed}.{url_safe(self.openssl('dgst -sha256 -sign issuer.key', signed.encode()))}"

    def write(self, name, text):
        with open(self.path(name), "w", encoding="ascii") as file:
            file.write(text)
        return self.path(name)

    def openssl(self, words, given=b""):
        command = ["openssl", *words.split()]
        return subprocess.run(command, input=given, cwd=self.folder, capture_output=True, check=True).stdout

    def make_keys(self, user):
        """`server.pem` and `client.pem` each hold a key and its certificate."""
        new = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
        self.openssl(f"{new} -subj /CN=ca -addext keyUsage=keyCertSign -keyout ca.key -out ca.pem")
        leaf = f"{new} -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1,DNS:localhost -keyout -"
        for name, subject in (("server", "broker"), ("client", user)):
            self.write(f"{name}.pem", self.openssl(f"{leaf} -subj /CN={subject} -CA ca.pem -CAkey ca.key").decode())
        self.openssl("genrsa -out issuer.key 2048")
        modulus = bytes.fromhex(self.openssl("rsa -in issuer.key -noout -modulus").decode().removeprefix("Modulus="))
        self.write("jwks.json", json.dumps({"keys": [{"kty": "RSA", "kid": "one", "n": url_safe(modulus), "e": "AQAB"}]}))

    def start_polylog(self, users, permitted, login_lifetime_ms):
        server, authority = self.path("server.pem"), self.path("ca.pem")
        tls = f'tls_certificate = "{server}"\ntls_key = "{server}"\ntls_client_ca = "{authority}"'
        listeners = {"default": "", "sasl": "require_login = true", "tls": tls}
        tables = [f'[[kafka.listener]]\nname = "{name}"\nbind = "127.0.0.1:0"\n{more}\n' for name, more in listeners.items()]
        settings = {
            "oauth.jwks": self.path("jwks.json"),
            "oauth.issuer": ISSUER,
            "oauth.audience": AUDIENCE,
            "kafka.login_lifetime_ms_max": f"{login_lifetime_ms}ms",
        }
        self.broker = Broker(settings, arguments=["--config", self.write("polylog.toml", "".join(tables))])
        _, self.sasl_address, self.tls_address = (listener["address"] for listener in self.broker.ready["kafka"])
        for user in users:
            self.put(f"users/{user}", {"password": password(user)})
            if permitted:
                self.put(f"permissions/{user}", {"configure": ".*", "write": ".*", "read": ".*"})
                # A token never acts as the local user of its name.
                self.put(f"users/oidc:{user}", {"roles": ["developer@/"]})

    def put(self, path, body):
        headers = {"Content-Type": "application/json", "Authorization": "Basic " + base64.b64encode(b"guest:guest").decode()}
        address = f"http://{self.broker.http_address}/v1/{path}"
        request = urllib.request.Request(address, json.dumps(body).encode(), headers, method="PUT")
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60).close()

    def start_apache(self, users, permitted, login_lifetime_ms):
        self.sasl_address, self.tls_address = (f"127.0.0.1:{free_port()}" for _ in range(2))
        sasl = "listener.name.sasl_plaintext."
        passwords = " ".join(f'user_{user}="{password(user)}"' for user in users)
        jwks = "file://" + self.path("jwks.json")
        settings = {
            "allow.everyone.if.no.acl.found": str(permitted).lower(),
            "connections.max.reauth.ms": login_lifetime_ms,
            "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER",
            f"{sasl}plain.sasl.jaas.config": f"{SECURITY}plain.PlainLoginModule required {passwords};",
            f"{sasl}scram-sha-256.sasl.jaas.config": f"{SECURITY}scram.ScramLoginModule required;",
            f"{sasl}scram-sha-512.sasl.jaas.config": f"{SECURITY}scram.ScramLoginModule required;",
            f"{sasl}oauthbearer.sasl.jaas.config": f"{SECURITY}oauthbearer.OAuthBearerLoginModule required;",
            f"{sasl}oauthbearer.sasl.server.callback.handler.class": f"{SECURITY}oauthbearer.OAuthBearerValidatorCallbackHandler",
            "sasl.oauthbearer.jwks.endpoint.url": jwks,
            "sasl.oauthbearer.expected.issuer": ISSUER,
            "sasl.oauthbearer.expected.audience": AUDIENCE,
            "ssl.client.auth": "required",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": self.path("server.pem"),
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": self.path("ca.pem"),
        }
        listeners = {"SASL_PLAINTEXT": self.sasl_address, "SSL": self.tls_address}
        allowed = f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={jwks}"
        self.broker = ApacheKafka(settings, listeners=listeners, java_options=[allowed])
        with Wire(self.broker.host_port) as wire:
            for user in users:
                add_scram_credentials(wire, user)


def add_scram_credentials(wire, user):
    """Sends one AlterUserScramCredentials request for each mechanism."""
    name, salt = compact(user.encode()), os.urandom(16)
    for number, digest in ((1, "sha256"), (2, "sha512")):
        salted = hashlib.pbkdf2_hmac(digest, password(user).encode(), salt, 4096)
        upsertion = name + struct.pack(">bi", number, 4096) + compact(salt) + compact(salted) + b"\0"
        answer = wire.ask(51, 0, b"\x01\x02" + upsertion + b"\0", flexible=True)
        equal(answer.piece.partition(name)[2][:2], b"\0\0", f"the error code for {user}")


def compact(piece):
    return bytes([len(piece) + 1]) + piece


def url_safe(piece):
    return base64.urlsafe_b64encode(piece).rstrip(b"=").decode()
