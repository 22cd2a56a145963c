// What MQTT.js sends and receives in tests: node client.mjs "PACKAGE PROTOCOL_VERSION URL URL_OF_SUBSCRIBERS"...
// PACKAGE is mqtt, or mqtt4 for version 4 of MQTT.js. Prints the QoS of messages as one line of JSON, or fails. Several
// cases take little longer than one, since most of the time Node.js starts.

import assert from "node:assert/strict";
import { once } from "node:events";
import { promisify } from "node:util";

const PATIENCE_MS = 60_000; // for a busy machine
let mqtt, protocolVersion, url, there; // of the present case

function open(more, at) {
  const client = mqtt.connect(at, { reconnectPeriod: 0, protocolVersion, connectTimeout: PATIENCE_MS, ...more });
  for (const call of ["publish", "subscribe", "unsubscribe", "end"]) {
    client[`${call}Async`] ??= promisify(client[call]).bind(client); // MQTT.js 4 has only callbacks
  }
  return client;
}

async function connect(more, at = url) {
  const client = open(more, at);
  await once(client, "connect");
  return client;
}

async function next(client) {
  const [topic, payload, packet] = await once(client, "message", { signal: AbortSignal.timeout(PATIENCE_MS) });
  return { topic, text: payload.toString(), qos: packet.qos, retain: packet.retain, dup: packet.dup };
}

async function everyQos(pub, sub) {
  const seen = [];
  for (const granted of [0, 1, 2]) {
    const [answer] = await sub.subscribeAsync(`q${granted}/#`, { qos: granted });
    assert.equal(answer.qos, granted);
    for (const qos of [0, 1, 2]) {
      const message = next(sub);
      await pub.publishAsync(`q${granted}/x`, `m${qos}`, { qos });
      const got = await message;
      assert.deepEqual(got, { topic: `q${granted}/x`, text: `m${qos}`, qos: Math.min(qos, granted), retain: false, dup: false });
      seen.push(got.qos);
    }
  }
  return seen;
}

async function manyInOrder(pub, sub) {
  await sub.subscribeAsync("n", { qos: 1 });
  const numbers = [];
  const all = new Promise((resolve) => {
    sub.on("message", (topic, payload) => {
      if (topic === "n" && numbers.push(Number(payload)) === 500) resolve();
    });
  });
  for (let number = 0; number < 500; number += 1) pub.publish("n", String(number), { qos: 1 });
  await all;
  assert.deepEqual(numbers, [...Array(500).keys()]);
}

async function retained(pub) {
  await pub.publishAsync("r", "kept", { qos: 1, retain: true });
  const late = await connect({ clientId: "late" }, there);
  const message = next(late);
  await late.subscribeAsync("r", { qos: 1 });
  assert.deepEqual(await message, { topic: "r", text: "kept", qos: 1, retain: true, dup: false });
  await late.endAsync();
}

async function will(sub) {
  await sub.subscribeAsync("gone", { qos: 1 });
  const message = next(sub);
  const doomed = await connect({ clientId: "doomed", will: { topic: "gone", payload: Buffer.from("w"), qos: 1, retain: false } });
  doomed.stream.destroy();
  assert.equal((await message).text, "w");
}

async function persistent(pub) {
  const stays = { clientId: "stays", clean: false, properties: { sessionExpiryInterval: 100 } };
  const first = await connect(stays, there);
  await first.subscribeAsync("p", { qos: 2 });
  await first.endAsync();
  await pub.publishAsync("p", "meanwhile", { qos: 2 });
  const again = open(stays, there);
  const [message, [connack]] = await Promise.all([next(again), once(again, "connect")]);
  assert.equal(connack.sessionPresent, true);
  assert.deepEqual(message, { topic: "p", text: "meanwhile", qos: 2, retain: false, dup: false });
  await again.endAsync();
}

async function properties(pub, sub) {
  const sent = {
    payloadFormatIndicator: true,
    contentType: "text/plain",
    responseTopic: "answers",
    correlationData: Buffer.from([0, 255]),
    userProperties: { k: ["v", "w"], a: "" },
  };
  await sub.subscribeAsync("properties", { qos: 1, properties: { subscriptionIdentifier: 300 } });
  const message = once(sub, "message", { signal: AbortSignal.timeout(PATIENCE_MS) });
  await pub.publishAsync("properties", "x", { qos: 1, properties: sent });
  const [, , packet] = await message;
  assert.deepEqual({ ...packet.properties, userProperties: { ...packet.properties.userProperties } }, { ...sent, subscriptionIdentifier: 300 });
}

async function aliases() {
  const from = await connect({ autoAssignTopicAlias: true });
  const most = { topicAliasMaximum: 2 }; // an option of MQTT.js 4, and a property in 5
  const to = await connect({ ...most, properties: most }, there);
  await to.subscribeAsync("alias/#", { qos: 1 });
  for (const [room, alias] of [["one", 1], ["two", 2], ["three", undefined], ["one", 1], ["three", undefined]]) {
    const message = once(to, "message", { signal: AbortSignal.timeout(PATIENCE_MS) });
    await from.publishAsync(`alias/${room}`, "x", { qos: 1 });
    const [topic, , packet] = await message;
    assert.deepEqual([topic, packet.properties?.topicAlias], [`alias/${room}`, alias]);
  }
  await Promise.all([from.endAsync(), to.endAsync()]);
}

async function everything() {
  const pub = await connect({ clientId: "pub" });
  const sub = await connect({ clientId: "sub" }, there);
  const seen = await everyQos(pub, sub);
  await manyInOrder(pub, sub);
  await retained(pub);
  await will(sub);
  await persistent(pub);
  if (protocolVersion === 5) {
    await properties(pub, sub);
    await aliases();
  }
  await Promise.all([pub.endAsync(), sub.endAsync()]);
  return seen;
}

const seen = {};
for (const words of process.argv.slice(2)) {
  const [name, version, ...urls] = words.split(" ");
  ({ default: mqtt } = await import(name));
  [protocolVersion, url, there] = [Number(version), ...urls];
  try {
    seen[words] = await everything();
  } catch (error) {
    throw new Error(words, { cause: error });
  }
}
console.log(JSON.stringify(seen));
