# SPDX-License-Identifier: Apache-2.0
"""Drives the interpreter's boto3, or with the argument `cli` the AWS CLI. The Java and JavaScript drivers do the same.

Each line of the input is a request, and each line of the output is its answer:

    {"do": "connect", "url", "region", "key", "secret", "token"}   ->  {}
    {"do": OPERATION, "parameters": {...}}                         ->  the result, or {"error", "code"}

Parameters and results have the form of AWS's JSON protocol, so `BinaryValue` is base64.
"""

import base64
import json
import os
import re
import subprocess
import sys
import tempfile

import boto3
import botocore


class Boto:
    def __init__(self, url, region, key, secret, token):
        keys = {"aws_access_key_id": key, "aws_secret_access_key": secret, "aws_session_token": token}
        self.client = boto3.client("sqs", endpoint_url=url, region_name=region, **keys)

    def call(self, operation, parameters):
        try:
            return getattr(self.client, botocore.xform_name(operation))(**parameters)
        except botocore.exceptions.ClientError as error:
            return {"error": str(error), "code": error.response["Error"]["Code"]}


class Cli:
    def __init__(self, url, region, key, secret, token):
        given = {"DEFAULT_REGION": region, "ACCESS_KEY_ID": key, "SECRET_ACCESS_KEY": secret, "SESSION_TOKEN": token}
        self.url = url
        self.variables = {f"AWS_{name}": it for name, it in given.items() if it}

    def call(self, operation, parameters):
        with tempfile.NamedTemporaryFile("w") as file:
            # Version 1 of the CLI takes bytes as text.
            json.dump(parameters, file, default=bytes.decode)
            file.flush()
            verb = [botocore.xform_name(operation, "-"), "--cli-input-json", f"file://{file.name}"]
            command = [sys.executable, "-m", "awscli", "--endpoint-url", self.url, "sqs", *verb]
            ran = subprocess.run(command, env=os.environ | self.variables, capture_output=True, text=True)
        if ran.returncode == 0:
            return json.loads(ran.stdout or "{}")
        code = re.search(r"An error occurred \((.*?)\)", ran.stderr)
        return {"error": ran.stderr, "code": code and code[1]}


def with_bytes(members):
    return {name: base64.b64decode(value) if name == "BinaryValue" else value for name, value in members.items()}


def main():
    kind = Cli if sys.argv[1:] == ["cli"] else Boto
    for line in sys.stdin:
        request = json.loads(line, object_hook=with_bytes)
        verb, answer = request.pop("do"), {}
        if verb == "connect":
            client = kind(**request)
        else:
            answer = client.call(verb, request["parameters"])
        print(json.dumps(answer, default=lambda it: base64.b64encode(it).decode()), flush=True)


if __name__ == "__main__":
    main()
