# SPDX-License-Identifier: Apache-2.0
"""Renders docs/compat/http.md from a results file."""

import json
import sys

HEAD = """\
# HTTP, CloudEvents and SQS clients

`cargo xtask conformance http --write-page` generates this page. The command runs unmodified clients against the real
broker, with default storage and durability. The files `conformance/http/*_cases.py` define each row.

`yes` means passed, and `no` failed. No case runs against Amazon SQS: the expected answers follow AWS's API reference.

## AWS's SDKs

Each SDK acts as an ordinary user with an access key. *Query* marks a release from before November 2023, which sends
forms and reads XML. The Java and JavaScript SDKs verify MD5 digests by themselves.
"""
OTHERS = """
## Other clients and cases

| Client | Case | Passed |
|---|---|---|"""
END = """
Chromium's `EventSource` runs in [the console's suite](../../conformance/console/run.py).

## Dapr

`cargo xtask conformance dapr` runs Dapr's pub/sub components for Kafka, RabbitMQ and MQTT against those three heads.
[The cases](../../conformance/dapr/run.py) cover fan-out, shared work, retries, bulk calls, dead letters and kills.

## Settings that differ from the defaults

An SDK gets the endpoint, a region and credentials. Celery gets only its broker URL, `sqs://USER:SECRET@HOST:PORT`, and
two worker processes. Give version 1 of the AWS CLI `--endpoint-url`: for SQS, that version ignores `AWS_ENDPOINT_URL`
and dials Amazon.

## Signatures

| Request | Answer |
|---|---|
| the key id is a user's name, and the secret is one of that user's [access keys](../user/security.md#keys-and-tokens) | acts as that user |
| the key id is `guest`, or [names no user](../user/security.md#unknown-user-names) | counts as a request without credentials, which is `guest` on loopback |
| a wrong secret; an altered, expired or [replayed](../../SECURITY.md#signed-http-requests) request | 403 `SignatureDoesNotMatch` |
| a malformed `Authorization`, or an unsigned `Host` or `X-Amz-Target` | 400 `IncompleteSignature` |

Any region works, and the service must be `sqs`, `sns`, `events` or `sts`. Polylog ignores session tokens.
Presigned URLs, Signature Version 2 and SigV4a are not served.
AWS answers an unknown key with `InvalidClientTokenId`, but Polylog reveals no user's absence."""
OUTCOMES = {"passed": "yes", "failed": "no", "skipped": "not run"}


def main(results):
    rows, others = {}, []
    for result in results:
        client, cell = f"{result['client']} {result['version']}".strip(), OUTCOMES[result["outcome"]]
        if "/sdk/" in result["case"]:
            rows.setdefault(result["feature"], {})[client] = cell
        else:
            others.append(f"| {client} | {result['feature']} | {cell} |")
    columns = list(next(iter(rows.values())))
    print(HEAD)
    print("| | " + " | ".join(columns) + " |")
    print("|---|" + "---|" * len(columns))
    for title, row in rows.items():
        print(f"| {title} | " + " | ".join(row[column] for column in columns) + " |")
    print(OTHERS, *others, END, sep="\n")


if __name__ == "__main__":
    with open(sys.argv[1], encoding="utf-8") as file:
        main([json.loads(line) for line in file])
