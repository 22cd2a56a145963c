// The sheet with details and actions that opens beside the page.

import { once, report } from "./actions.js";
import { ago, byName, duration, fill, h, prose, rounded, span, term, whole } from "./dom.js";
import { order } from "./feed.js";
import { History } from "./history.js";
import { heldWords, modelsOf, role, stateOf } from "./panels.js";
import { nameOf, textOf } from "./readings.js";
import { rollback, rollbackCommand } from "./rollback.js";
import { zoneForm } from "./saving.js";

const AGREEMENT = {
  agrees: "the same as on the device that serves this dashboard",
  comparing: "being compared",
  differs: "for over ten seconds, its devices, models, alerts, zones, remembered objects or observers have differed from those on the device that serves this dashboard",
};

export class Sheet {
  /** `page` searches for topics and readings in the other panels. */
  constructor(dialog, fleet, page) {
    this.dialog = dialog;
    this.content = dialog.querySelector("div");
    this.fleet = fleet;
    this.page = page;
    dialog.addEventListener("click", (event) => event.target === dialog && dialog.close());
    dialog.addEventListener("close", () => (this.redraw = null));
  }

  /** Open the sheet with the content that `draw` returns; `redraw` is called when the fleet has changed. */
  open(draw, { isLive = false } = {}) {
    this.redraw = isLive ? draw : null;
    this.content.replaceChildren(...draw());
    if (!this.dialog.open) this.dialog.showModal();
  }

  update() {
    if (this.redraw) fill(this.content, ...this.redraw());
  }

  showDevice(name) {
    this.open(() => {
      const device = this.fleet.devices().find((one) => one.name === name);
      if (!device) return [h("h2", { text: name }), h("p", { text: "This device was removed." })];
      return [h("h2", { text: name }), this.facts(device), this.links(device), this.deviceActions(device)];
    }, { isLive: true });
  }

  facts(device) {
    const isSelf = device.name === this.fleet.reader.device;
    const ahead = device.ahead;
    const off = ahead && `${span(Math.abs(ahead) * 1000)} ${ahead > 0 ? "ahead" : "behind"}; messages are still in order`;
    const models = modelsOf(device).flatMap(({ title, status, runsOn, ms }) => [
      ["Model", status ? `${status.name} ${status.running ?? "(none)"}, ${status.state}${status.reason ? `: ${status.reason}` : ""}` : title],
      ["Runs on", runsOn],
      ["Inference", ms != null && duration(ms)],
    ]);
    const facts = [
      ["State", `${stateOf(device)}${isSelf ? "; it serves this dashboard" : ""}${device.state === "up" ? "" : "; what follows is its last known state"}`],
      ["Robot", heldWords(device)],
      ["Role", role(device)],
      ...this.fleet.commandsOf(device.name).flatMap(({ topic, text, why, age }) => [
        ["Command", `${topic}: ${text}${why && `, the fallback, because ${why}`}`],
        ["Oldest evidence", age && `${age} at the last report`],
      ]),
      ["Sensors", Object.entries(device.sensors ?? {}).map(([name, state]) => `${name}: ${state === "away" ? "silent" : state}`).join(", ")],
      ["flockmq", device.release],
      ...models,
      ["Forecast error", device.models.flatMap(forecastErrors).join("; ")],
      ["Runs for others", device.serves?.join(", ")],
      ["CPU", device.cpu != null && `${device.cpu} % of a core${device.celsius != null ? `, ${device.celsius} °C` : ""}`],
      ["Memory", device.mb && `${whole(device.mb)} MB`],
      ["Event loop", device.lag != null && `${device.lag} ms late at most`],
      ["Battery", device.battery != null && `${device.battery} %`],
      ["Objects", device.obstacles && whole(device.obstacles)],
      ["World", AGREEMENT[this.fleet.agreement.get(device.name)]],
      ["Clock", off],
    ];
    return h("dl", {}, ...facts.filter(([, value]) => value).map(([name, value]) => term(name, ...prose(value))));
  }

  links(device) {
    const own = device.name === this.fleet.reader.device ? this.fleet.figures.links : {};
    const links = this.fleet.pairs().filter((link) => link.includes(device.name));
    const ends = links.map(([a, b, ...rest]) => [a === device.name ? b : a, ...rest]);
    const rows = ends.sort(([a], [b]) => byName(a, b)).map(([other, state, rtt]) => {
      const [now, waiting, dropped] = own[other] ?? [];
      const queue = [waiting && `${whole(waiting)} waiting`, dropped && `${whole(dropped)} dropped`].filter(Boolean);
      return h("tr", {}, h("th", { text: other }), h("td", { text: state === "up" ? [duration(now ?? rtt), ...queue].join(", ") : state }));
    });
    return h("div", {}, ...(rows.length ? [h("h3", { text: "Links" }), h("table", {}, h("tbody", {}, ...rows))] : []));
  }

  deviceActions({ name, state }) {
    const { acts, operates, drills, other } = this.fleet.reader;
    const kill = drills.includes("kill") && state === "up" && this.killButton(name, "it");
    const goTo = (text, find) => h("button", { text, onclick: () => {
      this.dialog.close();
      find();
    } });
    const readings = goTo("Show readings", () => this.page.findReadings(name));
    const topics = goTo("Show topics", () => this.page.findTopics(`/${name}`));
    const zones = acts && h("button", { text: "Set a zone", onclick: () => this.open(() => [h("h2", { text: `A zone on the floor of ${name}` }), zoneForm(name)]) });
    const canBeHeld = this.fleet.commandsOf(name).length > 0 || this.fleet.problemsOf(name).some(({ kind }) => kind === "lost_object");
    const isLost = this.fleet.figures.problems.some((problem) => problem.kind === "lost_object" && problem.do.endsWith(`release ${name}\``) && (problem.device || this.fleet.reader.device) !== name);
    const release = operates && (isLost || (canBeHeld && state === "up")) && h("button", { text: "Release…", onclick: () => this.offerRelease(name, isLost) });
    const remove = !other && (state === "lost" || state === "stopped");
    return h("div", { class: "buttons" }, readings, topics, zones, release, kill, remove && h("p", { class: "soft" }, "If it is gone for good: ", h("code", { text: `flockmq fleet remove ${name}` })));
  }

  /** Offer to release a held robot, or the last pose of a lost one. */
  offerRelease(name, isLost) {
    const result = h("output");
    const run = once(() => report(result, `Asking ${name}…`, async () => {
      const answer = await order("release", { device: name });
      if (answer?.text) return `${answer.text}.`;
      return `${name} is released.${answer ? ` ${answer.kept}.` : ""}`;
    }));
    this.open(() => [
      h("h2", { text: `Release ${name}` }),
      h("p", { text: isLost ? `Take ${name} away first. The other robots will forget its last position, and may drive there immediately.`
        : `Check the area around it first. ${name} will forget the lost objects and failed cameras nearby, and may start moving immediately. It still stops for whatever is detected.` }),
      h("div", { class: "buttons" }, h("button", { class: "danger", text: isLost ? `${name} is gone from there` : `The path of ${name} is clear`, onclick: run })),
      result,
    ]);
  }

  /** Offer to kill one of a demo's devices. */
  showKill() {
    const running = this.fleet.inState("up").sort(byName);
    this.open(() => [
      h("h2", { text: "Kill a device" }),
      h("p", { text: "Its process is killed without warning, as in a power cut. The demo restarts it a few seconds later." }),
      h("div", { class: "buttons" }, ...running.map((name) => this.killButton(name, name))),
    ]);
  }

  killButton(name, called) {
    const text = name === this.fleet.reader.device ? `Kill ${called}, which serves this dashboard` : `Kill ${called}`;
    return h("button", { class: "danger", text, onclick: once(() => this.drill("kill", name)) });
  }

  /** Show a value of a reading, and how it changed. */
  showReading(path) {
    const [name, device] = nameOf(path);
    const { records, other } = this.fleet.reader;
    const history = records ? new History(path, this.page.reading(path)?.[2]) : null;
    const missing = h("p", { class: "soft" }, ...(other ? [`Devices of ${other} show how it changed.`] : ["Nothing is recorded. To see how values change, add ", h("code", { text: "[history]" }), " to the device.toml of this device."]));
    this.open(() => {
      const [now, at, unit] = this.page.reading(path) ?? [];
      const facts = [
        ["Value", now === undefined ? "not in the list" : textOf(now, unit)],
        ["Received", now === null ? "not since this device started" : at == null ? "" : ago(Date.now() - at)],
        ["Device", device],
        ["Path", path],
      ];
      const rows = facts.filter(([, text]) => text).map((fact) => term(...fact));
      return [h("h2", { text: name }), history?.element ?? missing, h("dl", {}, ...rows)];
    }, { isLive: true });
  }

  showRollback(model) {
    const { reader } = this.fleet;
    if (reader.signs) this.open(rollback(this.fleet, model), { isLive: true });
    else this.open(() => rollbackCommand(reader, model));
  }

  showPublish({ topic = "", payload = "", retained: isRetained = false } = {}) {
    const fields = {
      topic: h("input", { name: "topic", value: topic, required: true, maxlength: 65535, autocomplete: "off", spellcheck: "false", placeholder: "home/lamp" }),
      payload: h("textarea", { name: "payload", rows: 8, spellcheck: "false" }),
      qos: h("select", { name: "qos" }, ...[0, 1, 2].map((qos) => h("option", { value: qos, selected: qos === 1, text: `QoS ${qos}: ${["at most once", "at least once", "exactly once"][qos]}` }))),
      retained: h("input", { type: "checkbox", name: "retained", checked: isRetained }),
    };
    fields.payload.value = payload;
    const unedited = fields.payload.value; // a text area turns CRLF into LF
    const result = h("output");
    const send = once(() => report(result, "Publishing…", async () => {
      const { topic: to, payload: text, qos, retained } = fields;
      await order("publish", { topic: to.value, payload: text.value === unedited ? payload : text.value, qos: Number(qos.value), retained: retained.checked });
      return "Published, and stored by the device.";
    }));
    this.open(() => [
      h("h2", { text: "Publish" }),
      h("form", { onsubmit: send },
        h("label", {}, "Topic", fields.topic),
        h("label", {}, "Payload", fields.payload),
        h("div", { class: "buttons" }, h("label", { class: "check" }, "Delivery", fields.qos), h("label", { class: "check" }, fields.retained, "Retained"), h("button", { class: "main", text: "Publish" })),
        result),
    ]);
    (topic ? fields.payload : fields.topic).focus();
  }

  /** Ask the demo for a fault. The sheet closes when that shows. */
  drill(drill, subject = "") {
    const result = h("output");
    const up = this.fleet.inState("up");
    this.open(() => {
      const isDone = document.body.matches(".old") || up.some((name) => this.fleet.states.get(name) === "lost");
      if (isDone && result.matches(".good")) this.dialog.close();
      return [h("h2", { text: `Request: ${drill} ${subject}` }), result];
    }, { isLive: true });
    return report(result, "Asking…", () => order("drill", { drill, subject }).then(() => "Waiting for the demo, which finishes its current step first."));
  }
}

/** The mean error of each version of a model, once they have been compared. */
const forecastErrors = ({ name, errors }) =>
  Object.entries(errors ?? {}).map(([version, error]) => `${rounded(error, 0)} by ${name} ${version}`);
