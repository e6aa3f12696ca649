// SPDX-License-Identifier: Apache-2.0
// Runs Node-RED without its editor. One flow forwards TOPIC/in to TOPIC/out over MQTT 5.
// Usage: client.js PORT TOPIC FOLDER
"use strict";

const fs = require("node:fs");
const red = require("node-red");

const [port, topic, userDir] = process.argv.slice(2);
const status = `${topic}/status`;
const life = { birthTopic: status, birthPayload: "online", willTopic: status, willPayload: "offline" };
const shared = { z: "flow", broker: "broker", qos: "2", x: 0, y: 0 };
const flow = [
  { id: "flow", type: "tab" },
  { id: "broker", type: "mqtt-broker", broker: "127.0.0.1", port, protocolVersion: "5", cleansession: true, ...life },
  { id: "in", type: "mqtt in", topic: `${topic}/in`, datatype: "utf8", wires: [["out"]], ...shared },
  { id: "out", type: "mqtt out", topic: `${topic}/out`, retain: "false", wires: [], ...shared },
];
fs.writeFileSync(`${userDir}/flows.json`, JSON.stringify(flow));
red.init({
  userDir,
  flowFile: `${userDir}/flows.json`,
  httpAdminRoot: false,
  httpNodeRoot: false,
  telemetry: { enabled: false },
  logging: { console: { level: "error" } },
});
red.start();
