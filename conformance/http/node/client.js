// SPDX-License-Identifier: Apache-2.0
// Drives the AWS SDK for JavaScript 3 with the requests of sdk_driver.py, one JSON line each.
"use strict";

const readline = require("node:readline");
const sdk = require("@aws-sdk/client-sqs");

let client;

async function answer({ do: verb, parameters, url, region, key, secret, token }) {
  if (verb !== "connect") return client.send(new sdk[`${verb}Command`](parameters));
  const credentials = { accessKeyId: key, secretAccessKey: secret, sessionToken: token ?? undefined };
  client = new sdk.SQSClient({ endpoint: url, region, credentials });
  return {};
}

async function main() {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const request = JSON.parse(line, (name, value) => (name === "BinaryValue" ? Buffer.from(value, "base64") : value));
    const result = await answer(request).catch((error) => ({ error: String(error), code: error.Code ?? error.name }));
    const shown = (name, value) => (name === "BinaryValue" ? Buffer.from(value).toString("base64") : value);
    console.log(JSON.stringify(result, shown));
  }
}

main();
