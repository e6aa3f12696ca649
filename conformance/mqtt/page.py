# SPDX-License-Identifier: Apache-2.0
"""Renders docs/compat/mqtt.md from a results file and from Mosquitto's recorded results."""

import json
import sys

HEAD = """\
# MQTT clients

`cargo xtask conformance mqtt --write-page` generates this page. The command runs unmodified clients against the real
broker, with default storage and durability. `conformance/mqtt/features.py` defines each row.

`yes` means passed, and `no` failed. `–` means that the protocol version, or this build of the client, lacks the
feature. Each column names its protocol version in parentheses.

The value after the slash is the result against Mosquitto 2.0.11 with `persistence true`, or `?` without such a result.
Some of those results come from an earlier release of the client.
Mosquitto saves its state every 30 minutes by default, so a kill loses the recent state. `--peer --write-page` records
those results in `mosquitto.jsonl`.
"""
PROGRAMS = """
## Tools and applications

Mosquitto's tools and Paho C come from the system's packages.

| | | Polylog / Mosquitto |
|---|---|---|"""
END = """
## Settings that differ from the defaults

The broker gets two listeners, one with a certificate, and no other setting. A client gets its address, its client id,
the protocol version of its column, and the options that its row names. The table lists every further setting.

| Client | Setting | Cases | Reason |
|---|---|---|---|
| Paho Python, MQTT.js, Paho Go | no automatic reconnect | take-over, cluster | A returning client would take its session back, or hide the close. |
| Paho Java | 100 messages in flight, not 10 | all | The client frees a slot only after its blocking publish has returned. |
| Paho Java | `MemoryPersistence` | all | The default leaves a folder for each client id in the working directory. |
| rumqttc | packets of 2 MiB, not 10 KiB | all | The client's own limit would refuse the payload of 1 MB. |
| rumqttc | no reconnect | all | The driver reports the first error to its case. |
| Node-RED | no editor, no telemetry | its case | The case has no browser and no internet. |
| Home Assistant | `skip_pip`, another HTTP port | its case | The suite installs the packages, and runs cases side by side. |

Polylog causes none of these settings, and the cases use the same settings against Mosquitto.

## The specifications

[The head's tests](../internals/mqtt-head.md#tests) name the normative statements of MQTT 3.1.1 and 5 that concern this
server. The same page lists [the known gaps](../internals/mqtt-head.md#known-gaps)."""
OUTCOMES = {"passed": "yes", "failed": "no", "skipped": "not run"}


def read(path):
    with open(path, encoding="utf-8") as file:
        return [json.loads(line) for line in file]


def main(results, peer_results):
    peer = {result["case"]: OUTCOMES[result["outcome"]] for result in peer_results}
    rows, programs = {}, []
    for result in results:
        cell = f"{OUTCOMES[result['outcome']]} / {peer.get(result['case'], '?')}"
        if result["case"].startswith("mqtt/programs/"):
            programs.append(f"| {result['client']} | {result['feature']} | {cell} |")
        elif result["client"]:
            rows.setdefault(result["feature"], {})[f"{result['client']} {result['version']}"] = cell
    columns = list(dict.fromkeys(column for row in rows.values() for column in row))
    print(HEAD)
    print("| | " + " | ".join(columns) + " |")
    print("|---|" + "---|" * len(columns))
    for title, row in rows.items():
        print(f"| {title} | " + " | ".join(row.get(column, "–") for column in columns) + " |")
    print(PROGRAMS, *programs, END, sep="\n")


if __name__ == "__main__":
    main(read(sys.argv[1]), read(sys.argv[2]))
