# SPDX-License-Identifier: Apache-2.0
"""Keycloak as the provider, and Chromium as the person: discovery, the console, `polylog login`, and rotating keys."""

import contextlib
import glob
import json
import os
import re
import signal
import socket
import subprocess
import tempfile
import time
import urllib.parse

from playwright.sync_api import sync_playwright

import doors
from broker import Broker, Served
from case import equal, expect, until
from doors import WAIT_S, api, cli
from node_process import DIRECT

START_S_MAX = 600
TOKEN_LIFETIME_S = 20


def person(name, *roles):
    profile = {"email": f"{name}@example.com", "firstName": name, "lastName": name}
    return {"id": name, "username": name, "enabled": True, "realmRoles": roles, "credentials": [{"type": "password", "value": name}], **profile}


def client(name, **fields):
    config = {"included.custom.audience": "polylog", "access.token.claim": "true"}
    audience = {"name": "audience", "protocol": "openid-connect", "protocolMapper": "oidc-audience-mapper", "config": config}
    return {"id": name, "clientId": name, "secret": "secret", "protocolMappers": [audience], **fields}


REALM = {
    "realm": "main",
    "enabled": True,
    "accessTokenLifespan": TOKEN_LIFETIME_S,
    "revokeRefreshToken": True,
    "clients": [
        client("console", redirectUris=["*"], attributes={"pkce.code.challenge.method": "S256"}),
        client("shop", serviceAccountsEnabled=True, attributes={"access.token.lifespan": "600"}),
    ],
    "users": [
        person("ann", "shop-team"),
        person("guest"),
        {"username": "service-account-shop", "enabled": True, "serviceAccountClientId": "shop", "realmRoles": ["shop-team"]},
    ],
}


class Keycloak(contextlib.AbstractContextManager):
    def __init__(self, installed, folder):
        (archive,) = glob.glob(os.path.join(installed, "jars", "*.tar.gz"))
        subprocess.run(["tar", "-xf", archive, "--strip-components=1", "-C", folder], check=True)
        with socket.create_server(("127.0.0.9", 0)) as reserved:
            host, port = reserved.getsockname()
        self.address = f"{host}:{port}"
        self.issuer = f"http://{self.address}/realms/main"
        settings = {"KC_BOOTSTRAP_ADMIN_USERNAME": "admin", "KC_BOOTSTRAP_ADMIN_PASSWORD": "admin", "JAVA_OPTS_APPEND": "-XX:TieredStopAtLevel=1"}
        command = [os.path.join(folder, "bin", "kc.sh"), "start-dev", f"--http-host={host}", f"--http-port={port}"]
        with open(os.path.join(Served.scratch, "keycloak.log"), "wb") as log:
            self.process = subprocess.Popen(command, env={**os.environ, **settings}, stdout=log, stderr=log, start_new_session=True)

    def token(self, realm, **form):
        address = f"http://{self.address}/realms/{realm}/protocol/openid-connect/token"
        with DIRECT.open(address, urllib.parse.urlencode(form).encode(), WAIT_S) as response:
            return json.load(response)["access_token"]

    def service_token(self):
        return self.token("main", grant_type="client_credentials", client_id="shop", client_secret="secret")

    def admin_token(self):
        with contextlib.suppress(OSError):
            return self.token("master", grant_type="password", client_id="admin-cli", username="admin", password="admin")

    def administer(self, method, path, body):
        token = until(self.admin_token, START_S_MAX, "Keycloak")
        status, answer = doors.http(self.address, "", token, method, f"/admin/realms{path}", body)
        expect(status < 300, f"{path}: {status} {answer}")

    def __exit__(self, *_):
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


def run(programs):
    with tempfile.TemporaryDirectory(dir=Served.scratch) as folder, Keycloak(programs["keycloak"], folder) as keycloak:
        keycloak.administer("POST", "", REALM)
        settings = {
            "oauth.issuer": keycloak.issuer,
            "oauth.audience": "polylog",
            "oauth.user_claim": "preferred_username",
            "oauth.role_mapping": "shop-team = developer@/",
            "oauth.client_id": "console",
            "oauth.client_secret_file": os.path.join(folder, "secret"),
        }
        with open(settings["oauth.client_secret_file"], "w", encoding="ascii") as file:
            file.write("secret\n")
        with doors.start(settings) as broker:
            services(keycloak, broker)
            with sync_playwright() as playwright, playwright.chromium.launch(executable_path=programs["chromium"]) as browser:
                people(keycloak, broker, browser, os.path.join(folder, "contexts.json"))
            token = keycloak.service_token()
            os.killpg(keycloak.process.pid, signal.SIGSTOP)
            doors.check(broker, "any", token, True, "a valid token while the provider hangs")


def services(keycloak, broker):
    doors.check(broker, "any", keycloak.service_token(), True, "a service account")
    login = {"method": "oidc", "client.id": "shop", "client.secret": "secret", "token.endpoint.url": f"{keycloak.issuer}/protocol/openid-connect/token"}
    usual = {"bootstrap.servers": broker.served_at("kafka"), "security.protocol": "sasl_plaintext", "sasl.mechanism": "OAUTHBEARER"}
    expect(doors.produce({**usual, **{f"sasl.oauthbearer.{name}": value for name, value in login.items()}}), "librdkafka's own login")
    before = keycloak.service_token()
    key = {"name": "next", "providerId": "rsa-generated", "providerType": "org.keycloak.keys.KeyProvider", "config": {"priority": ["200"]}}
    keycloak.administer("POST", "/main/components", key)
    after = keycloak.service_token()
    expect(before.split(".")[0] != after.split(".")[0], "Keycloak still signs with its first key")
    expect(doors.amqp(broker, "", after), "the first login with the new key")


def people(keycloak, broker, browser, contexts_file):
    console = f"http://{broker.http_address}/console"

    def sign_on(name):
        page = browser.new_context().new_page()
        page.set_default_timeout(WAIT_S * 1000)
        page.goto(f"{console}/topic?name=t")
        photograph(page, "login")
        page.get_by_role("link", name="Log in with single sign-on").click()
        page.fill("#username", name)
        page.fill("#password", name)
        page.click("#kc-login")
        page.wait_for_url(f"{console}/**")
        return page

    page = sign_on("guest")
    expect("oidc:guest has no role" in page.content(), "the namesake of a local administrator")
    photograph(page, "no role")
    page = sign_on("ann")
    equal(page.url, f"{console}/topic?name=t", "the page after the login")
    expect("oidc:ann" in page.content(), "the console does not name the user")
    equal(page.request.get(f"{console}/sso/callback?state=foreign&code=x").status, 400, "a login that another browser has begun")

    environment = {**os.environ, "POLYLOG_CONTEXTS_FILE": contexts_file}
    command = [Broker.program, "login", "--no-browser", "--api", console.removesuffix("/console")]
    with subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as login:
        try:
            page.goto(next(line.strip() for line in login.stdout if "/console/sso" in line))
            code = page.input_value("#code")
            photograph(page, "terminal")
            page.get_by_role("link", name="Continue").click()
            expect("logged in as oidc:ann; roles: developer@/" in login.communicate(timeout=WAIT_S)[0], "polylog login")
        finally:
            login.kill()
    first_token_ends = time.time() + TOKEN_LIFETIME_S
    subprocess.run([Broker.program, "topic", "create", "by-ann"], env=environment, capture_output=True, check=True)
    equal([api(broker, it, "GET", "whoami")[0] for it in (code, f"{code}.guess")], [401, 401], "the code without its verifier")
    with open(contexts_file, encoding="ascii") as file:
        token = re.search(r'"(plo\..*)"', file.read())[1]

    broker.kill()
    broker.start()
    until(lambda: api(broker, token, "GET", "whoami")[0] == 200, WAIT_S, "the login after a kill")
    with doors.Device(broker.served_at("mqtt"), "", token) as device:
        until(lambda: device.publishes("a") and time.time() > first_token_ends + TOKEN_LIFETIME_S, WAIT_S, "two renewals")
        expect("allowed by the role" in cli(broker, "rule", "check", "oidc:ann", "read", "--topic", "t"), "the lease of her objects")
        page.goto(console)
        cookies = page.context.cookies()
        page.evaluate("document.querySelector('form[action$=logout]').submit()")
        page.wait_for_url(f"{console}/login*")
        page.context.add_cookies(cookies)
        page.goto(console)
        expect("/login" in page.url, "a copied cookie works after the logout")
        equal(api(broker, token, "GET", "whoami")[0], 200, "the terminal after the browser's logout")
        keycloak.administer("PUT", "/main/users/ann", {"enabled": False})
        device.ends.get(timeout=WAIT_S)
    equal(api(broker, token, "GET", "whoami")[0], 401, "the terminal of a person who has left")
    until(lambda: "no valid login" in cli(broker, "rule", "check", "oidc:ann", "read", "--topic", "t"), WAIT_S, "the end of her lease")


def photograph(page, name):
    if folder := os.environ.get("CONSOLE_SCREENSHOTS"):
        for width in (390, 1360):
            page.set_viewport_size({"width": width, "height": 860})
            page.screenshot(path=os.path.join(folder, f"single sign-on {name} {width}.png"))
