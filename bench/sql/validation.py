# SPDX-License-Identifier: Apache-2.0
"""The rows of `schema.validation`: records of 1 KB with 20 text fields, in each format.

`polylog produce` reads lines, so no record may hold a line feed. Protobuf's field 1 would, so its fields start at 2.
"""

import base64
import json
import statistics
import time
import urllib.request

from case import expect
from node_process import DIRECT
from trial import WAIT_S, cpu_s, file_of

NAMES = [f"f{number:02}" for number in range(20)]
LETTERS = b"abcdefghijklmnopqrstuvwxyz" * 2


def protobuf_tag(number):
    tag = number << 3 | 2
    return bytes([tag] if tag < 128 else [tag & 127 | 128, tag >> 7])


# The schema and a body of each format. A Protobuf body begins with its message index.
FORMATS = {
    "AVRO": (
        json.dumps({"type": "record", "name": "Row", "fields": [{"name": name, "type": "string"} for name in NAMES]}),
        (bytes([2 * 49]) + LETTERS[:49]) * len(NAMES),
    ),
    "PROTOBUF": (
        'syntax = "proto3"; message Row { ' + " ".join(f"string {name} = {at};" for at, name in enumerate(NAMES, 2)) + " }",
        b"\0" + b"".join(protobuf_tag(at) + bytes([48]) + LETTERS[:48] for at, _ in enumerate(NAMES, 2)),
    ),
    "JSON": (
        json.dumps({"type": "object", "properties": dict.fromkeys(NAMES, {"type": "string"}), "required": NAMES}),
        json.dumps(dict.fromkeys(NAMES, LETTERS[:41].decode()), separators=(",", ":")).encode(),
    ),
}


def register(trial, kind):
    """Registers a format's schema under the subject `kind`, and returns the prefix that names the schema."""
    headers = {"Content-Type": "application/json", "Authorization": f"Basic {base64.b64encode(b'guest:guest').decode()}"}
    body = json.dumps({"schemaType": kind, "schema": FORMATS[kind][0]}).encode()
    url = f"http://{trial.broker.http_address}/registry/subjects/{kind}/versions"
    with DIRECT.open(urllib.request.Request(url, body, headers), timeout=WAIT_S) as response:
        return b"\0" + json.load(response)["id"].to_bytes(4, "big")


def refuses(trial, topic, record):
    with file_of([record], "invalid") as path:
        try:
            trial.produce(topic, path)
        except OSError:
            return True
    return False


def write(trial, kind, mode, path, prefix):
    """Writes the file to a new topic. Returns the seconds, and the broker's CPU seconds."""
    topic, process_id = f"{kind}-{mode}-{time.monotonic_ns()}", trial.node.process.pid
    trial.create(topic, **{"schema.validation": mode, "schema.subject": kind})
    # A topic that checked nothing would meet every goal.
    invalid = prefix + b"\xff" if mode == "full" else b"no id"
    expect(refuses(trial, topic, invalid) == (mode != "none"), f"only validation refuses an invalid record of {topic}")
    began_s, before_s = time.monotonic(), cpu_s(process_id)
    trial.produce(topic, path)
    measured = time.monotonic() - began_s, cpu_s(process_id) - before_s
    trial.node.operate("DELETE", f"topics/{topic}")
    return measured


def validation(trial):
    count = trial.amount(200_000, 1_000_000)
    for kind, (_, body) in FORMATS.items():
        prefix = register(trial, kind)
        megabytes = count * len(prefix + body) / 1e6
        with file_of(prefix + body for _ in range(count)) as path:
            # The check of an id is the same in every format.
            if kind == "AVRO":
                runs = {"none": [], "id": []}
                for mode in ["none", "id", "id", "none"] * 3:
                    runs[mode].append(write(trial, kind, mode, path, prefix))
                group, rates = "validation by id, records of 1 KB", {}
                for mode, measured in runs.items():
                    rates[mode] = megabytes / statistics.median(seconds for seconds, _ in measured)
                    trial.figure(group, f"throughput with `{mode}`", rates[mode], "MB/s")
                    busy_s = sum(busy_s for _, busy_s in measured)
                    trial.figure(group, f"for each CPU second of the broker with `{mode}`", megabytes * len(measured) / busy_s, "MB")
                trial.figure(group, "lost throughput", 100 * (1 - rates["id"] / rates["none"]), "%", max=5)
            _, busy_s = write(trial, kind, "full", path, prefix)
        trial.figure("validation in full, records of 1 KB", f"{kind}, for each CPU second of the whole broker", megabytes / busy_s, "MB", min=100)
