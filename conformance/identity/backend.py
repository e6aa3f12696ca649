# SPDX-License-Identifier: Apache-2.0
"""The HTTP back end for logins and rights, with answers in the forms of EMQX and of RabbitMQ."""

import http.server
import json
import threading
import urllib.parse
import urllib.request

import cluster
import doors
from case import equal, expect, until
from doors import WAIT_S, Device


class Service(http.server.ThreadingHTTPServer):
    """`answers` maps a password to a text, an object or a status. `None` stands for no answer."""

    def __init__(self, **answers):
        super().__init__(("127.0.0.1", 0), Handler)
        self.answers, self.requests = answers, []
        self.settings = {"auth.http_url": f"http://127.0.0.1:{self.server_port}/login"}
        threading.Thread(target=self.serve_forever, daemon=True).start()


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"])).decode()
        request = json.loads(body) if "json" in self.headers["content-type"] else dict(urllib.parse.parse_qsl(body))
        self.server.requests.append(request)
        answer = self.server.answers.get(request["password"], "deny")
        if answer is None:
            self.rfile.read()
            return
        self.send_response(answer if isinstance(answer, int) else 200)
        self.end_headers()
        self.wfile.write((answer if isinstance(answer, str) else json.dumps(answer)).encode())

    def log_message(self, *_):
        pass


def acl(*entries):
    return {"result": "allow", "acl": [dict(zip(("permission", "action", "topic"), entry.split(" ", 2))) for entry in entries]}


def every_door():
    service = Service(right="allow management configure:*/* write:*/*")
    with doors.start({**service.settings, "auth.http_format": "form"}) as broker:
        doors.check(broker, "till", "right", True, "the right password", doors.WITH_PASSWORDS)
        doors.check(broker, "till", "wrong", False, "a wrong password", doors.WITH_PASSWORDS)
        service.requests.clear()
        expect(not doors.amqp(broker, "guest", "right"), "the back end has logged a local user in")
        expect(cluster.IS_ON or doors.amqp(broker, "till", "right"), "the cached login")
        equal(service.requests, [], "the requests")
        browser = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor())
        with browser.open(f"http://{broker.http_address}/console/login", b"user=till&password=right") as page:
            expect("http:till" in page.read().decode(), "the console does not name the user")


def devices():
    own = acl("deny publish d/${clientid}/secret", "allow all d/${clientid}/#", "allow subscribe late/#", "allow subscribe later/#", "deny all #")
    service = Service(own=own, bare={"result": "allow", "acl": None, "is_superuser": 0})
    own["acl"].insert(0, {"permission": "allow", "action": "publish", "topics": ["a", "b"]})
    with doors.start(service.settings) as broker:
        address = broker.served_at("mqtt")

        def receives_from(topic, device):
            broker.nodes[0].operate("POST", f"topics/{topic}/records", {"value": "x"})
            equal(device.messages.get(timeout=WAIT_S), topic, "the record of a topic that is newer than the subscription")

        with Device(address, "aa:bb:cc", "own", "lamp", is_durable=True) as device:
            equal([device.publishes(it) for it in ("d/lamp/on", "d/lamp/secret", "d/fan/on")], [True, False, False], "the publishes")
            equal([device.subscribes(it) for it in ("late/#", "later/#", "d/fan/#")], [True, True, False], "the subscriptions")
            broker.nodes[0].operate("PUT", "topics/late", {})
            receives_from("late", device)
        equal(service.requests, [{"username": "aa:bb:cc", "password": "own", "clientid": "lamp", "peerhost": "127.0.0.1", "protocol": "mqtt"}], "the request")
        broker.nodes[0].operate("PUT", "topics/later", {})
        with Device(address, "aa:bb:cc", "own", "lamp", is_durable=True) as device:
            until(lambda: broker.nodes[0].operate("POST", "topics/later/records", {"value": "x"}) and "later" in device.messages.queue, WAIT_S, "a record")
        doors.cli(broker, "rule", "add", "*", "--allow", "write", "--mqtt", "u/{username}")
        with Device(broker.nodes[0].served_at("mqtt"), "fan", "bare") as device:
            equal([device.publishes(it) for it in ("u/fan", "u/lamp")], [True, False], "the rules for everyone")
        with Device(broker.nodes[0].served_at("mqtt"), "fan", "own") as device:
            equal([device.publishes(it) for it in ("u/fan", "b")], [False, True], "those rules behind a closing denial")


def fails_closed():
    cluster.needs_one_node("every node has its own cache")
    everything = {"result": "allow", "is_superuser": True}
    conditional = {"result": "allow", "acl": [{"permission": "allow", "action": "all", "topic": "#", "qos": [0]}]}
    bad = {"error": 500, "html": "<html>allow", "ignored": {"result": "ignore"}, "conditional": conditional, "silent": None}
    service = Service(**bad, removed=everything, unreachable=everything, narrowed=everything)
    with doors.start({**service.settings, "auth.http_cache_ms": "3s", "auth.http_timeout_ms": "2s"}) as broker:
        equal([password for password in bad if doors.mqtt(broker, "lamp", password)], [], "the admitted answers")
        until(lambda: "HTTP back end" in doors.cli(broker, "doctor"), WAIT_S, "the finding")
        removed, unreachable, narrowed = (Device(broker.served_at("mqtt"), it, it) for it in ("removed", "unreachable", "narrowed"))
        with removed, unreachable, narrowed:
            expect(all(device.publishes("a") for device in (removed, unreachable, narrowed)), "the first publishes")
            service.answers.update(removed={"result": "deny", "acl": 0}, unreachable=503, narrowed=acl("allow publish b"))
            equal([it.ends.get(timeout=WAIT_S).value for it in (removed, unreachable)], [0x87, 0x87], "the reasons of the ends")
            equal([narrowed.publishes(topic) for topic in "ab"], [False, True], "the renewed rights")


CASES = [every_door, devices, fails_closed]
