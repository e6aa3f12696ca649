// SPDX-License-Identifier: Apache-2.0
// Drives the CloudEvents SDK for JavaScript, one JSON line for each request. The SDK has a transport only for HTTP.
"use strict";

const readline = require("node:readline");
const sdk = require("cloudevents");

const verbs = {
  async emit({ url, mode, event }) {
    const answer = await sdk.emitterFor(sdk.httpTransport(url), { mode })(new sdk.CloudEvent(event));
    return JSON.parse(answer.body);
  },
  encode: ({ binding, event }) => sdk[binding].binary(new sdk.CloudEvent(event)),
  decode: ({ binding, message }) => sdk[binding].toEvent(message),
};

async function main() {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const request = JSON.parse(line);
    try {
      console.log(JSON.stringify({ result: await verbs[request.do](request) }));
    } catch (error) {
      console.log(JSON.stringify({ error: String(error), code: error.name }));
    }
  }
}

main();
