// The sheet's content for rolling a model back: the target, the confirmation, and what the devices then do.

import { once, report } from "./actions.js";
import { count, h, names, prose } from "./dom.js";
import { ask, order } from "./feed.js";

const ROLLBACK_MS = 600_000; // the device first uploads missing files, which takes long over a weak radio link

/** Return a function that draws the rollback of a model with the operator's key on this device. */
export function rollback(fleet, model) {
  const rollout = () => fleet.rollouts().find(({ name }) => name === model);
  const version = rollout()?.version ?? "";
  const [result, offer] = [h("output"), h("div", { class: "buttons" })];
  let published = null;

  async function publish(to) {
    const text = await order("rollback", { model, version, to }, ROLLBACK_MS);
    published = to;
    offer.replaceChildren();
    return `${text}.`;
  }

  report(result, "Looking for the previous version…", async () => {
    const to = await ask("previous", { model, version }).catch((error) => {
      throw new Error(`Cannot roll back: ${error.message}`);
    });
    const onclick = once(() => report(result, `Publishing version ${to}…`, () => publish(to)));
    offer.append(h("p", { text: `All devices will go back from version ${version} to version ${to}.` }), h("button", { class: "danger", text: `Roll back to version ${to}`, onclick }));
    return "";
  });
  return () => [h("h2", { text: `Roll back ${model} ${version}` }), offer, result, ...(published ? progress(rollout()?.devices ?? [], published, [...fleet.inState("lost"), ...fleet.inState("stopped")]) : [])];
}

/** Say how many devices run a version, and why others have refused it. */
function progress(devices, version, off) {
  const runs = devices.filter(({ running }) => running === version);
  const failed = devices.filter((device) => device.step === "failed" && device.version === version);
  return [
    h("p", { text: `Version ${version} runs on ${runs.length} of ${count(devices.length, "device")}.${off.length ? ` Out of reach: ${names(off)}.` : ""}` }),
    ...failed.map(({ device, state, reason }) => h("output", { class: "bad" }, ...prose(`${device}: ${state}. ${reason}`))),
  ];
}

/** Return how to roll a model back on the command line. */
export function rollbackCommand({ secured }, model) {
  const command = secured ? `flockmq model rollback ${model} --identity FOLDER` : "flockmq model publish PACKAGE";
  const why = secured
    ? "Devices accept only versions that an operator has signed, and this dashboard has no operator key for you. Run this on a machine that has your identity folder and can reach a device:"
    : "No device keeps old packages to publish. Run this where the previous version's folder is:";
  return [h("h2", { text: `Roll back ${model}` }), h("p", { text: why }), h("pre", { text: command, tabindex: "0" })];
}
