// The text panels: devices, models and events.

import { byDevices, count, duration, fill, h, moment, names, prose, show, sign, term, whole, write, writeAll, writeProse } from "./dom.js";
import { STATES } from "./fleet.js";

const ROWS_MAX = 250;
const RECENT_S = 60; // for how long an inference's duration is shown, as in the table of devices
const STEPS = { runs: ["up", "running"], waits: ["unheard", "waiting"], failed: ["lost", "not running"] };

/** Return each model of a device as `{title, status, runsOn, ms}`, that of `[model]` first. A file has no status. */
export function modelsOf({ models, others = [], runsOn, decision }) {
  const titleOf = ({ name, running }) => `${name} ${running ?? "–"}`;
  const own = models.filter(({ name }) => !others.some(([other]) => other === name));
  return [
    ...own.map((status) => ({ title: titleOf(status), status, runsOn, ms: decision })),
    ...others.map(([name, where, ms]) => {
      const status = models.find((model) => model.name === name);
      return { title: status ? titleOf(status) : name, status, runsOn: where, ms: ms ?? (own.length ? null : decision) };
    }),
  ];
}

/** Return what a device does, in a few words. */
export function role({ senses, models, serves }) {
  const found = [senses && "senses", models.length && "infers", serves && "helps"].filter(Boolean);
  return found.join(", ") || "relays";
}

/** Return a device's state, with the time since which it has been lost or stopped. */
export const stateOf = ({ state, since }) => `${STATES[state]}${since != null ? ` since ${moment(since)}` : ""}`;

/** Return why a device's robot does not drive, if so. */
export const heldWords = ({ held }) => held && [held.text, held.why].filter(Boolean).join(": ");

export class Devices {
  constructor(section, onChoose) {
    this.about = section.querySelector(".about");
    this.body = section.querySelector("tbody");
    this.onChoose = onChoose;
  }

  update(fleet) {
    const devices = fleet.devices();
    const up = fleet.inState("up").length;
    const left = devices.length - ROWS_MAX;
    const agreement = fleet.agreed();
    write(this.about, `${up} of ${devices.length} up${agreement ? `; ${agreement.text}` : ""}${left > 0 ? `; ${whole(left)} are not shown` : ""}`);
    show(this.body, devices.slice(0, ROWS_MAX), ({ name }) => name, (device) => this.make(device), (row, device) => {
      if (row.dataset.state !== device.state) {
        row.dataset.state = device.state;
        row.querySelector("svg").replaceWith(sign(device.state, STATES[device.state]));
      }
      const lines = (textOf) => modelsOf(device).map((model) => textOf(model) || "–").join("\n");
      const isUp = device.state === "up";
      const values = [
        isUp ? heldWords(device) ?? device.silent?.map((name) => `${name} is silent`).join(", ") ?? role(device) : stateOf(device),
        lines(({ title }) => title),
        lines(({ runsOn }) => runsOn),
        isUp ? lines(({ ms }) => ms != null && duration(ms)) : "",
        isUp && device.cpu != null ? `${device.cpu} %` : "",
        isUp && device.mb ? `${whole(device.mb)} MB` : "",
        isUp ? String(device.links) : "",
        device.result,
      ];
      writeProse(row.cells[1], values[0]);
      writeAll(row.cells, values.slice(1), 2);
      row.className = isUp && (device.silent || device.held?.isBad) ? "silent" : device.held ? "held" : "";
    });
  }

  make({ name }) {
    const choose = h("button", { class: "plain", text: name, onclick: () => this.onChoose(name) });
    const cells = ["", "lines", "lines", "number lines", "number", "number", "number", "result"].map((kind) => h("td", { class: kind }));
    return h("tr", {}, h("th", { scope: "row" }, sign("up"), choose), ...cells);
  }
}

export class Models {
  constructor(section, onRollback) {
    this.about = section.querySelector(".about");
    this.list = section.querySelector(".list");
    this.onRollback = onRollback;
  }

  update(fleet) {
    const rollouts = fleet.rollouts();
    write(this.about, rollouts.length ? "" : "none published");
    show(this.list, rollouts, ({ name }) => name, (model) => this.make(model), (element, { name, version, devices }) => {
      const [title, text, bar, rest] = element.parts;
      const of = (step) => devices.filter((device) => device.step === step);
      const runs = of("runs").length;
      write(title, `${name} ${version}`);
      write(text, devices.length ? `on ${runs} of ${count(devices.length, "device")}` : "on no device yet");
      show(bar, Object.keys(STEPS), (step) => step, (step) => h("i", { class: step }), (part, step) => {
        part.style.flexGrow = of(step).length;
        part.hidden = !of(step).length;
      });
      bar.setAttribute("aria-label", Object.entries(STEPS).map(([step, [, words]]) => `${of(step).length} ${words}`).join(", "));
      const others = devices.filter(({ step }) => step !== "runs");
      const alike = byDevices(others, ({ state, running, reason }) => `${state} ${running} ${reason}`);
      fill(rest, ...alike.slice(0, 5).map(({ devices: those, state, running, reason, step }) => {
        const still = running ? `still runs ${running}` : "";
        const what = step === "failed" ? [version, state, still].filter(Boolean).join(", ") : [still, `waiting for ${version}`].filter(Boolean).join(", ");
        const words = `${names(those)}: ${what}${reason ? `. ${reason}` : ""}`;
        return h("li", {}, sign(STEPS[step][0]), h("span", {}, ...prose(words)));
      }));
    });
  }

  make({ name }) {
    const parts = [h("b"), h("span"), h("div", { class: "bar", role: "img" }), h("ul")];
    const back = h("button", { class: "small", text: "Roll back…", onclick: () => this.onRollback(name) });
    const element = h("article", {}, h("p", {}, parts[0], " ", parts[1], back), parts[2], parts[3]);
    element.parts = parts;
    return element;
  }
}

const unbroken = (word) => (/-/.test(word) && word.length < 40 ? h("span", { class: "id", text: word }) : word);

export class Events {
  constructor(section) {
    this.about = section.querySelector(".about");
    this.list = section.querySelector("ol");
  }

  update(fleet) {
    const { events, earlier, offset } = fleet;
    write(this.about, earlier ? `${whole(earlier)} earlier events are not kept` : events.length ? "" : `none since this ${fleet.reader.other ? "dashboard was opened" : "device started"}`);
    // Event numbers restart when the device restarts, so the key includes the time.
    show(this.list, events, ([number, at]) => `${number} ${at}`, ([, at, , level, text]) => {
      const time = new Date(at + offset);
      return h("li", { class: level },
        h("time", { datetime: time.toISOString(), title: time.toLocaleString(), text: moment(at + offset) }),
        sign(level),
        h("span", {}, ...prose(text).flatMap((part) => (typeof part === "string" ? part.split(/( )/).map(unbroken) : part))));
    });
  }
}

/** The headline at the top, the figures beside it, and the page's title. */
export class Verdict {
  constructor(section) {
    this.section = section;
    this.use = section.querySelector("use");
    this.title = section.querySelector("h1");
    this.text = section.querySelector("p");
    this.figures = section.querySelector("dl");
    this.fold = section.querySelector("details");
    this.others = section.querySelector("ol");
  }

  update(fleet) {
    const { level, title, text, others = [] } = fleet.verdict();
    const second = fleet.seconds.at(-1) ?? [];
    this.say(level, title, text);
    this.fold.hidden = !others.length;
    write(this.fold.firstChild, count(others.length, "more problem"));
    fill(this.others, ...others.map((other) => h("li", {}, h("b", {}, ...prose(other.title)), " ", h("span", {}, ...prose(other.text)))));
    const decision = fleet.seconds.slice(-RECENT_S).findLast((one) => one[1] != null) ?? second;
    const figures = [
      ["Devices", `${fleet.inState("up").length}/${fleet.states.size - fleet.inState("stopped").length}`],
      ["Links", whole(fleet.pairs().filter(([, , state]) => state === "up").length)],
      ["Round trip", duration(second[3])],
      ["Inference", duration(decision[1])],
      ["Messages", `${whole(fleet.figures.rate)}/s`],
      ["Objects", whole(fleet.objectCount)],
    ].filter(([, value]) => value !== "–" || !fleet.isAlone);
    fill(this.figures, ...figures.map((figure) => term(...figure)));
    this.objects = this.figures.lastElementChild.lastChild;
    document.title = `${level === "bad" ? "⚠ " : ""}${this.title.textContent} · ${fleet.reader.site}`;
  }

  /** Show the number of objects in step with their drawing. */
  countObjects(fleet) {
    if (this.objects) write(this.objects, whole(fleet.objectCount));
  }

  say(level, title, text) {
    this.section.dataset.level = level;
    this.use.setAttribute("href", `#${level}`);
    writeProse(this.title, title);
    writeProse(this.text, text);
  }
}

