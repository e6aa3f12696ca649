# SPDX-License-Identifier: Apache-2.0
"""Confluent's REST API over plain HTTP: paths, codes, logins, namespaces and durability."""

import base64
import concurrent.futures
import http.client
import json

from broker import Broker
from case import equal, expect, until

MEDIA_TYPE = "application/vnd.schemaregistry.v1+json"


class Registry:
    """One door to the registry. RocketMQ's listener serves the API at its root."""

    def __init__(self, node, door="http", login=None):
        self.address, self.root = node.served_at(door), "/registry" if door == "http" else ""
        self.url, self.login = f"http://{self.address}{self.root}", login

    def send(self, request, body=None, **headers):
        """Sends `METHOD path`, and returns the status, the media type and the text."""
        method, path = request.split(" ")
        if self.login:
            headers["Authorization"] = "Basic " + base64.b64encode(self.login.encode()).decode()
        headers = {"Content-Type": MEDIA_TYPE, **{name.replace("_", "-"): value for name, value in headers.items()}}
        connection = http.client.HTTPConnection(self.address, timeout=60)
        try:
            connection.request(method, self.root + path, None if body is None else json.dumps(body), headers)
            answer = connection.getresponse()
            return answer.status, answer.getheader("Content-Type"), answer.read().decode()
        finally:
            connection.close()

    def ok(self, request, body=None):
        status, _, text = self.send(request, body)
        equal(status, 200, f"{request}: {text}")
        return json.loads(text)

    def gives(self, request, wanted, body=None):
        """An object must have the fields of `wanted`, and any other answer must equal `wanted`."""
        answer = self.ok(request, body)
        equal({name: answer.get(name) for name in wanted} if isinstance(wanted, dict) else answer, wanted, request)

    def refuses(self, request, code, body=None, **headers):
        status, _, text = self.send(request, body, **headers)
        equal((status, json.loads(text).get("error_code")), (int(str(code)[:3]), code), f"{request}: {text}")


def record(*fields, name="Order", **more):
    """An Avro record of strings. A field that ends with `?` has a default."""
    fields = [{"name": it.rstrip("?"), "type": "string", **({"default": ""} if "?" in it else {})} for it in fields]
    return {"schema": json.dumps({"type": "record", "name": name, "fields": fields}), **more}


def add_user(broker, name, namespace="%2F", write="^$", read="^$"):
    broker.operate("PUT", f"users/{name}", {"password": "secret"})
    broker.operate("PUT", f"permissions/{name}?namespace={namespace}", {"configure": "^$", "write": write, "read": read})
    login = f"{name}:secret"
    for node in broker.nodes:
        path = f"GET /namespaces/{namespace}/schemas/types"
        until(lambda: Registry(node, login=login).send(path)[0] == 200, 30, "every node knows the user")
    return login


def subjects_and_versions(broker):
    it = Registry(broker.nodes[0])
    first = it.ok("POST /subjects/api.a%2Fb/versions", record("id"))
    it.gives("POST /subjects/api.a%2Fb/versions", {"id": first["id"], "version": 1}, record("id"))
    it.gives("POST /subjects/api.twin/versions", {"id": first["id"]}, record("id"))
    it.gives("POST /subjects/api.twin/versions", {"version": 2}, record("id", "note?"))
    it.gives("GET /subjects?subjectPrefix=api.", ["api.a/b", "api.twin"])
    it.gives("GET /subjects?subjectPrefix=api.&offset=1&limit=1", ["api.twin"])
    for version in ("2", "latest", "-1"):
        it.gives(f"GET /subjects/api.twin/versions/{version}", {"subject": "api.twin", "version": 2})
    it.gives("GET /subjects/api.twin/versions/1/schema", {"name": "Order"})
    it.gives("POST /subjects/api.twin", {"version": 1, "id": first["id"]}, record("id"))
    it.gives(f"GET /schemas/guids/{first['guid']}", {"schema": first["schema"]})
    it.gives(f"GET /schemas/ids/{first['id']}/subjects", ["api.a/b", "api.twin"])
    listed = it.ok("GET /schemas?subjectPrefix=api.&offset=1")
    equal([(one["subject"], one["version"]) for one in listed], [("api.twin", 1), ("api.twin", 2)], "the list")
    equal([one["version"] for one in it.ok("GET /schemas?subjectPrefix=api.&latestOnly=true")], [1, 2], "the latest")
    it.gives("GET /schemas/types", ["JSON", "PROTOBUF", "AVRO"])
    it.gives("GET /contexts", ["."])
    expect(it.ok("GET /v1/metadata/id")["scope"]["clusters"]["kafka-cluster"], "the cluster has an id")
    equal(it.send("GET /subjects")[1], MEDIA_TYPE, "the default type")
    equal(it.send("GET /subjects", Accept="application/json")[1], "application/json", "the wanted type")
    it.refuses("GET /subjects/api.none/versions", 40401)
    it.refuses("GET /subjects/api.twin/versions/9", 40402)
    it.refuses("POST /subjects/api.twin", 40403, record("other"))
    it.refuses("GET /schemas/ids/999999", 40403)
    it.refuses("GET /subjects/api.twin/versions/0", 42202)
    it.refuses("POST /subjects/api.twin/versions", 42201, {"schema": "{"})
    it.refuses("POST /subjects/api.twin/versions", 42201, {})
    it.refuses("POST /subjects/api.twin/versions", 409, record("id", "must"))
    it.refuses("POST /subjects/a%00b/versions", 42208, record("id"))
    it.refuses("PATCH /subjects/api.twin", 405, {})


def deletes(broker):
    it = Registry(broker.nodes[0])
    ids = [it.ok("POST /subjects/gone/versions", record(*fields, name="Gone"))["id"] for fields in (["a"], ["a", "b?"])]
    it.refuses("DELETE /subjects/gone/versions/2?permanent=true", 40407)
    it.gives("DELETE /subjects/gone/versions/latest", 2)
    it.refuses("DELETE /subjects/gone/versions/2", 40406)
    it.gives("GET /subjects/gone/versions", [1])
    it.gives("GET /subjects/gone/versions?deleted=true", [1, 2])
    it.gives("GET /subjects/gone/versions/2?deleted=true", {"deleted": True})
    it.refuses("DELETE /subjects/gone?permanent=true", 40405)
    it.gives("DELETE /subjects/gone", [1])
    it.refuses("DELETE /subjects/gone", 40404)
    it.gives("GET /subjects?subjectPrefix=gone", [])
    it.gives("GET /subjects?subjectPrefix=gone&deleted=true", ["gone"])
    it.gives(f"GET /schemas/ids/{ids[1]}", {"schemaType": "AVRO"})
    it.gives("DELETE /subjects/gone?permanent=true", [1, 2])
    it.refuses(f"GET /schemas/ids/{ids[1]}", 40403)


def levels(broker):
    """Version 1 has `a`, and version 2 gives `a` a default and adds `b` with a default."""
    it = Registry(broker.nodes[0])
    candidates = {"needs b": record("a?", "b"), "lacks a": record("b?"), "needs c": record("a?", "b?", "c")}
    for level, wanted in {
        "NONE": ["needs b", "lacks a", "needs c"],
        "BACKWARD": ["needs b", "lacks a"],
        "BACKWARD_TRANSITIVE": ["lacks a"],
        "FORWARD": ["needs b", "lacks a", "needs c"],
        "FORWARD_TRANSITIVE": ["needs b", "needs c"],
        "FULL": ["needs b", "lacks a"],
        "FULL_TRANSITIVE": [],
    }.items():
        for version in (record("a"), record("a?", "b?")):
            it.ok(f"POST /subjects/{level}/versions", version)
        it.gives(f"PUT /config/{level}", {"compatibility": level}, {"compatibility": level})
        path = f"POST /compatibility/subjects/{level}/versions?verbose=true"
        verdicts = {name: it.ok(path, schema) for name, schema in candidates.items()}
        equal([name for name, verdict in verdicts.items() if verdict["is_compatible"]], wanted, level)
        expect(all(one["is_compatible"] != bool(one["messages"]) for one in verdicts.values()), "a refusal has reasons")
    it.gives("POST /compatibility/subjects/BACKWARD/versions/1", {"is_compatible": False}, candidates["needs b"])
    it.gives("POST /compatibility/subjects/unknown/versions/latest", {"is_compatible": True}, record("a"))


def configs_and_contracts(broker):
    it = Registry(broker.nodes[0])
    it.gives("GET /config", {"compatibilityLevel": "BACKWARD"})
    it.refuses("GET /config/deal", 40408)
    it.gives("GET /config/deal?defaultToGlobal=true", {"compatibilityLevel": "BACKWARD"})
    it.refuses("PUT /config/deal", 42203, {"compatibility": "SIDEWAYS"})
    it.ok("PUT /config/deal", {"compatibilityGroup": "major", "defaultMetadata": {"properties": {"team": "shop"}}})
    rules = {"domainRules": [{"name": "positive", "kind": "CONDITION", "mode": "WRITE", "type": "CEL", "expr": "true"}]}
    it.ok("POST /subjects/deal/versions", record("a", metadata={"properties": {"major": "1"}}, ruleSet=rules))
    it.gives("POST /subjects/deal", {"version": 1, "ruleSet": rules}, record("a"))
    it.refuses("POST /subjects/deal/versions", 409, record("b"))
    it.gives("POST /subjects/deal/versions", {"version": 2}, record("b", metadata={"properties": {"major": "2"}}))
    metadata = {"properties": {"major": "1", "team": "shop"}}
    it.gives("GET /subjects/deal/metadata?key=major&value=1", {"version": 1, "metadata": metadata})
    it.ok("PUT /config/nickname", {"alias": "deal"})
    it.gives("GET /subjects/nickname/versions/latest", {"subject": "deal", "version": 2})
    it.gives("DELETE /config/nickname", {"alias": "deal"})
    it.refuses("GET /subjects/nickname/versions", 40401)
    it.ok("PUT /config/sorted", {"normalize": True})
    for text in ('{"type": "object", "title": "T"}', '{"title": "T", "type": "object"}'):
        it.gives("POST /subjects/sorted/versions", {"version": 1}, {"schemaType": "JSON", "schema": text})
    unsorted = {"schemaType": "PROTOBUF", "schema": 'syntax = "proto3"; message M { int32 b = 2; int32 a = 1; }'}
    it.ok("POST /subjects/unsorted/versions", unsorted)
    for path in ("unsorted", "unsorted/versions"):
        it.gives(f"POST /subjects/{path}?normalize=true", {"version": 1}, unsorted)


def modes(broker):
    broker.operate("PUT", "namespaces/moved", {})
    broker.operate("PUT", "permissions/guest?namespace=moved", {"configure": ".*", "write": ".*", "read": ".*"})
    it = Registry(broker.nodes[0])
    it.root += "/namespaces/moved"
    until(lambda: it.send("GET /mode")[0] == 200, 30, "the node knows the permission")
    it.refuses("POST /subjects/old/versions", 42205, record("a", id=50, version=3))
    it.gives("PUT /mode", {"mode": "IMPORT"}, {"mode": "IMPORT"})
    guid = "01234567-89ab-cdef-0123-456789abcdef"
    it.gives("POST /subjects/old/versions", {"id": 50, "version": 3}, record("a", id=50, version=3, guid=guid))
    it.gives(f"GET /schemas/guids/{guid}", {"id": 50})
    it.refuses("POST /subjects/old/versions", 42205, record("b", id=50, version=4))
    it.ok("PUT /mode", {"mode": "READWRITE"})
    it.gives("POST /subjects/old/versions", {"id": 51, "version": 4}, record("a", "b?"))
    it.refuses("PUT /mode/old", 42205, {"mode": "IMPORT"})
    it.ok("PUT /mode/old?force=true", {"mode": "IMPORT"})
    it.ok("PUT /mode/old", {"mode": "READONLY"})
    it.refuses("POST /subjects/old/versions", 42205, record("a", "c?"))
    it.gives("POST /subjects/old/versions", {"id": 51}, record("a", "b?"))
    it.gives("DELETE /mode/old", {"mode": "READONLY"})
    it.refuses("GET /mode/old", 40409)
    it.refuses("PUT /mode", 42204, {"mode": "SILENT"})


def foreign_pages(broker):
    for door in ("http", "rocketmq"):
        it, add = Registry(broker.nodes[0], door), "POST /subjects/forged/versions"
        it.refuses(add, 415, record("a"), Content_Type="text/plain")
        it.refuses(add, 40301, record("a"), Origin="http://page.example")
        it.refuses("GET /subjects", 40301, Sec_Fetch_Site="cross-site")
        it.refuses("GET /subjects", 40101, X_Forwarded_For="203.0.113.9")
        equal(it.send("GET /subjects", Host="rebound.example")[0], 403, "a rebound name")
        it.refuses("GET /subjects/forged/versions", 40401)
    for path in ("/v1/users", "/metrics", "/console"):
        Registry(broker.nodes[0], "rocketmq", "guest:guest").refuses(f"GET {path}", 404)


def namespaces(broker):
    broker.operate("PUT", "namespaces/tenant", {})
    login, node = add_user(broker, "tina", "tenant", write=".*"), broker.nodes[-1]
    it = Registry(node, "rocketmq", f"tenant:{login}")
    it.gives("POST /subjects/own-value/versions", {"id": 1}, record("tenant"))
    it.gives("GET /subjects", ["own-value"])
    it.refuses("GET /subjects?namespace=%2F", 40301)
    Registry(node, login=login).refuses("GET /subjects", 40301)
    Registry(node, login="tenant:tina:wrong").refuses("GET /subjects", 40101)
    broker.operate("PUT", "users/tina", {"namespace": "tenant"})
    until(lambda: Registry(node, login=login).send("GET /subjects")[2] == '["own-value"]\n', 30, "the user's namespace")
    audited = lambda: json.dumps(node.operate("GET", "audit?contains=own-value"))
    until(lambda: "registered version 1" in audited() and "tina" in audited(), 30, "the audit log has the change")
    broker.operate("DELETE", "namespaces/tenant", None)
    until(lambda: it.send("GET /subjects")[0] != 200, 30, "the namespace is gone")
    broker.operate("PUT", "namespaces/tenant", {})
    add_user(broker, "tina", "tenant", write=".*")
    it.gives("GET /subjects?deleted=true", [])


def races(broker):
    """Each schema is compatible with version 1, and with no other schema."""
    doors = [Registry(node, door) for node in broker.nodes for door in ("http", "rocketmq")]
    doors[0].ok("POST /subjects/race/versions", record())

    def offer(number):
        field = {"name": "x", "type": {"type": "fixed", "name": "F", "size": number + 1}, "default": "x" * (number + 1)}
        schema = json.dumps({"type": "record", "name": "Order", "fields": [field]})
        return doors[number % len(doors)].send("POST /subjects/race/versions", {"schema": schema})[0]

    with concurrent.futures.ThreadPoolExecutor(12) as pool:
        equal(sorted(pool.map(offer, range(12))), [200] + [409] * 11, "the statuses")
    for door in doors:
        door.gives("GET /subjects/race/versions", [1, 2])


def survives_a_kill():
    with Broker() as broker:
        it = Registry(broker.nodes[0])
        it.ok("POST /subjects/kept/versions", record("a"))
        it.ok("PUT /config/kept", {"compatibility": "FULL"})
        it.gives("POST /subjects/lost/versions", {"id": 2}, record("b"))
        it.ok("DELETE /subjects/lost")
        it.ok("DELETE /subjects/lost?permanent=true")
        before = it.ok("GET /schemas?deleted=true")
        broker.kill()
        broker.start({"auth.require_login": "true"})
        it.refuses("GET /subjects", 40101)
        it.login = "guest:guest"
        it.gives("GET /schemas?deleted=true", before)
        it.gives("GET /config/kept", {"compatibilityLevel": "FULL"})
        it.gives("POST /subjects/new/versions", {"id": 3}, record("c"))
