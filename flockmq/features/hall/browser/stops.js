// The panel of recorded stops (`features/hall/stops/records.py`). It can show a past moment on the map.

import { count, h, moment, showOptions, write, writeProse } from "../../http/page/browser/dom.js";
import { ask } from "../../http/page/browser/feed.js";
import { optionalPanels } from "../../http/page/browser/optional.js";

const MINUTE_MS = 60_000;
const COUNT = 100;
const WORDS = { stop: "stopped", fallback: "used its fallback", go: "resumed" };

class Stops {
  constructor(section, map) {
    this.section = section;
    this.map = map;
    this.needs = ["commands", "states", "seconds"];
    [this.devices, this.time, this.about, this.rows] = ["select", "input", ".about", "ol"].map((part) => section.querySelector(part));
    this.banner = map.section.querySelector(".past");
    section.querySelector("button").addEventListener("click", () => this.load());
    this.banner.querySelector("button").addEventListener("click", () => this.showOnMap(this.fleet));
  }

  update(fleet) {
    this.fleet = fleet;
    this.section.hidden = !fleet.commands.size || Boolean(fleet.reader.other);
    showOptions(this.devices, fleet.commands.keys());
  }

  async load() {
    const query = { device: this.devices.value, count: COUNT };
    if (this.time.value) query.before_ms = new Date(this.time.value).getTime() + MINUTE_MS;
    this.query = query;
    write(this.about, `Asking ${query.device}…`);
    const { records = [], problem } = await ask("stops", query).catch((error) => ({ problem: error.message }));
    if (this.query !== query) return;
    writeProse(this.about, problem || `${count(records.length, "record")} of ${query.device}, the newest first`);
    this.rows.replaceChildren(...records.reverse().map((record) => this.row(query.device, record)));
  }

  row(device, record) {
    const what = record.released_by ? `was released by ${record.released_by}` : WORDS[record.state];
    const title = `${moment(record.at_ms)}: ${device} ${what}, ${record.topic} ${record.value}`;
    const onclick = () => {
      write(this.banner.firstElementChild, `Not live. ${title}. The map shows only what it knew of its surroundings.`);
      this.showOnMap(pastFleet(this.fleet, device, record), record.scene.frame);
      this.banner.querySelector("button").focus();
      this.banner.scrollIntoView({ block: "center" });
    };
    const button = record.scene && h("button", { class: "small", text: "Show on the map", onclick });
    return h("li", {}, h("b", { text: title }), button, ...details(record).map((text) => h("small", { text })));
  }

  showOnMap(fleet, frame) {
    this.banner.hidden = fleet === this.fleet;
    this.map.jumpTo(fleet, frame, fleet !== this.fleet);
  }
}

function details({ why, model, inputs = {}, inputs_age_ms: age, scene, is_brief: isBrief, skipped }) {
  return [
    why,
    model && `model ${model}`,
    ...Object.entries(inputs).map(([name, numbers]) => `input ${name}${age ? `, ${age} ms earlier` : ""}: ${numbers.map(String).join(" ")}`),
    scene?.observers.map(({ name, age_ms: ms, flaw }) => `${name}${flaw && ` (${flaw})`} scanned ${ms} ms earlier`).join("; "),
    isBrief && "The details were omitted to reduce disk writes.",
    skipped && `Not recorded: ${count(skipped, "change")} before this one.`,
  ].filter(Boolean);
}

/** Return a fleet whose floor is the scene of a record. */
function pastFleet(fleet, device, { topic, value, why, scene }) {
  const section = (records) => new Map(records.map((record) => [record.name, { ...record, frame: scene.frame }]));
  const observers = scene.observers.filter(({ flaw }) => !flaw);
  return Object.assign(Object.create(fleet), {
    // An object that is dated at infinity is not moved on by its velocity.
    objects: section(scene.objects.map((each) => ({ ...each, error: each.error_m, at: Infinity, observers: each.is_lost ? [] : each.observers }))),
    observers: section(observers),
    places: section(scene.pose ? [{ name: device, pose: scene.pose, fixed: false }] : []),
    zones: section(scene.zones),
    searched: new Map(),
    states: new Map([device, ...observers.map(({ name }) => name.split("/")[0])].map((name) => [name, "up"])),
    commands: new Map([[device, [{ topic, value, why }]]]),
    more: { objects: scene.more_objects },
    agreed: () => null,
    pairs: () => [],
    devices: () => [],
  });
}

optionalPanels.push(({ at, map }) => new Stops(at("stops"), map));
