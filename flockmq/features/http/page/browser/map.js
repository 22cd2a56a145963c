// The map's panel: the drawing above its floor plan, and beside it the same in words.

import { Surface, moves } from "./canvas.js";
import { byName, count, fill, h, leftOut, names, rounded, show, showOptions, sign, span, svg, tally, whole, write, writeAll, writeProse } from "./dom.js";
import { STATES } from "./fleet.js";
import { Floor, deviceOf, zoneWords } from "./floor.js";
import { Scene } from "./scene.js";
import { CAMERA, CLASSES_MAX, ROBOT, STRIKE, symbolOf } from "./symbols.js";
import { Viewport } from "./viewport.js";

const REACH = 24; // pixels from a mark within which a click or a finger means it
const GESTURES = "Zoom: pinch, Ctrl+scroll, + and −. Pan: drag or arrow keys.";
const SETTLED_MS = 250; // with reduced motion, the map is drawn for a time at which all gliding has ended

export class FloorMap extends Surface {
  constructor(section, onDevice) {
    super(section);
    this.onDevice = onDevice;
    this.part = (name) => section.querySelector(`.${name}`);
    this.frames = section.querySelector("select");
    this.viewport = new Viewport(this.canvas, () => {
      this.part("follow").value = this.viewport.followed;
      this.draw();
    });
    this.part("follow").addEventListener("change", ({ target }) => this.viewport.follow(target.value));
    for (const button of section.querySelectorAll(".steer button")) button.addEventListener("click", () => this.viewport.press(button.value));
    this.targets = [];
    this.chosen = null; // the id of the object whose observers are shown
    this.frames.addEventListener("change", () => this.update(this.fleet));
    this.canvas.addEventListener("pointermove", (event) => this.canvas.classList.toggle("aimed", Boolean(this.targetAt(event))));
    this.canvas.addEventListener("click", (event) => {
      if (this.viewport.hasDragged) return;
      const target = this.targetAt(event);
      if (target?.device) onDevice(target.device);
      else this.choose(target?.object ?? null);
    });
    new IntersectionObserver((changes) => {
      this.isInView = changes.at(-1).isIntersecting;
      this.draw();
    }).observe(this.canvas);
  }

  /** Load the device's floor plan, if it has one. */
  enter({ plan }) {
    this.image?.remove();
    this.plan = plan;
    this.floor = null;
    this.image = plan && h("img", { src: "page/plan", alt: "", hidden: true, onload: () => this.draw() });
    if (plan) this.canvas.before(this.image);
  }

  /** Show another time, without gliding there. A past moment is centred on its robot. */
  jumpTo(fleet, frame, isPast) {
    this.isPast = isPast;
    this.floor &&= new Floor(this.floor.frame, this.floor.area);
    this.chosen = null;
    this.update(fleet, frame);
    this.viewport.set(null);
    if (isPast) this.viewport.follow([...fleet.places.keys()][0] ?? "");
  }

  update(fleet, wanted = this.frames.value) {
    this.fleet = fleet;
    const records = [fleet.objects, fleet.observers, fleet.places, fleet.zones, fleet.halls, fleet.searched].flatMap((section) => [...section.values()]);
    const frames = [...new Set([this.plan?.frame, ...[...new Set(records.map(({ frame }) => frame))].sort(), this.floor?.frame])].filter(Boolean);
    if (!frames.length) return;
    this.section.hidden = false;
    document.body.classList.add("mapped");
    const frame = frames.includes(wanted) ? wanted : frames[0];
    showOptions(this.frames, frames);
    if (this.frames.value !== frame) this.frames.value = frame; // an open menu must not lose its highlight
    this.frames.hidden = frames.length < 2;
    if (this.floor && this.floor.frame !== frame) this.viewport.set(null);
    if (this.floor?.frame !== frame) this.floor = new Floor(frame, this.plan?.frame === frame ? this.plan.area : null);
    this.floor.update(fleet, Date.now());
    const [left, bottom, right, top] = this.floor.shown(Date.now() + SETTLED_MS);
    this.section.style.setProperty("--shape", ((right - left) / (top - bottom)).toFixed(1));
    this.offerRobots();
    this.describe();
    this.draw();
  }

  offerRobots() {
    const robots = [...this.floor.places.values()].filter(({ fixed }) => !fixed).map(({ name }) => name);
    const menu = this.part("follow");
    showOptions(menu, ["", this.viewport.followed, ...robots], (name) => (name ? `Follow ${name}` : "Follow: off"));
    menu.hidden = menu.length < 2;
  }

  choose(id) {
    this.chosen = id;
    const [x, y] = this.floor.objects.get(id)?.position ?? [];
    if (x != null && this.viewport.chosen && !this.targets.some(({ object }) => object === id)) this.viewport.set({ ...this.viewport.chosen, x, y });
    this.describe();
    this.draw();
  }

  targetAt({ offsetX, offsetY }) {
    const away = ({ x, y, isMinor }) => Math.hypot(x - offsetX, y - offsetY) + (isMinor ? REACH / 3 : 0);
    return this.targets.filter((target) => away(target) < REACH).sort((a, b) => away(a) - away(b))[0];
  }

  paint() {
    const { floor, image } = this;
    if (!floor || !this.isInView) return false;
    const now = Date.now() + (moves() ? 0 : SETTLED_MS);
    const scene = new Scene(this, floor, this.viewport, now, floor.objects.get(this.chosen));
    scene.draw((device) => this.noteOn(device));
    this.targets = scene.targets;
    if (image) image.hidden = !floor.area || !image.naturalWidth;
    if (floor.area) {
      const [left, top, width, height] = scene.box(floor.area).map((pixels) => `${pixels}px`);
      Object.assign(image.style, { left, top, width, height });
    }
    return floor.moves(now);
  }

  /** Return what to say beside a device, as `{text, why, isBad, isHeld}`; null if there is nothing to say. */
  noteOn(device) {
    const state = this.fleet.states.get(device) ?? "unheard";
    if (state !== "up") return { text: STATES[state], isBad: state === "lost" };
    const held = !this.isPast && this.fleet.heldOf(device);
    if (held) return { ...held, isHeld: true };
    if (this.floor.places.get(device)?.isOld) return { text: "position unknown", isBad: true };
    const commands = this.fleet.commandsOf(device);
    if (!commands.length) return null;
    const why = commands.find((command) => command.why)?.why;
    const values = names(commands.map(({ topic, text }) => `${topic.split("/").at(-1)} ${text}`), 2);
    return { text: why ? `${values}, fallback` : values, why, isBad: Boolean(why) };
  }

  /** Write what the map shows, also for those who cannot see it. */
  describe() {
    const { floor, fleet } = this;
    const objects = [...floor.objects.values()];
    const seen = objects.length ? tally(objects, ({ kind }) => floor.spelt(kind)) : floor.observers.size ? "nothing in sight" : "no data";
    const solids = floor.hall.shelves.length ? `; ${count(floor.hall.shelves.length, "solid")}` : "";
    const summary = `${seen}${leftOut(fleet.more.objects)}${floor.isScanned ? `; ${count(floor.observers.size, "observer")}` : ""}${solids}`;
    write(this.about, summary);
    this.canvas.setAttribute("aria-label", `Map of ${floor.frame}: ${summary}`);
    const agreement = fleet.agreed();
    fill(this.part("agreed"), ...(agreement ? [sign(agreement.level), agreement.text] : []));

    const inferring = new Map(fleet.devices().filter(({ models }) => models.length).map((device) => [device.name, modelWords(device)]));
    const devices = new Set([...floor.places.keys(), ...[...floor.observers.keys()].map(deviceOf), ...inferring.keys()]);
    this.list("placed", [...devices].sort(byName).sort((a, b) => fleet.commands.has(b) - fleet.commands.has(a)), (name) => {
      const sees = floor.seen.filter(({ observers }) => observers.some((each) => deviceOf(each) === name)).length;
      const observes = [...floor.observers.keys()].some((each) => deviceOf(each) === name);
      return { title: name, model: inferring.get(name), ...(this.noteOn(name) ?? { text: observes || sees ? `${floor.isScanned ? "sees" : "reports"} ${count(sees, "object")}` : floor.places.has(name) ? "reports nothing" : "not on this map" }) };
    }, this.onDevice);
    this.list("zones", [...floor.zones.keys()].sort(byName), (name) => ({ title: name, text: zoneWords(floor.zones.get(name)) }));
    const claimed = new Map(objects.filter(({ holder }) => holder).map(({ holder, kind, label, name }) => [holder, `${floor.spelt(kind)} ${label ?? name}`]));
    for (const { name, searches } of floor.places.values()) if (searches) claimed.set(name, "ground to search");
    this.list("claims", [...claimed.keys()].sort(byName), (holder) => ({ title: holder, text: claimed.get(holder) }));
    const kinds = [...floor.classes.keys()].slice(0, CLASSES_MAX).sort(byName);
    this.countKinds(kinds);
    this.countLeft();
    this.fitLegend(kinds, objects, claimed.size);
    fill(this.part("picked"), ...this.details());
  }

  /** List the number of objects of each kind. Each click on a kind chooses its next object. */
  countKinds(kinds) {
    const of = (kind) => this.floor.classes.get(kind) ?? [];
    this.list("objects", kinds, (kind) => {
      const objects = of(kind);
      const who = [...new Set(objects.flatMap(({ observers }) => observers.map(deviceOf)))].sort(byName);
      const unseen = objects.filter(({ observers }) => !observers.length).length;
      const text = [who.length > 2 ? count(who.length, "device") : names(who), unseen && `${who.length ? `${whole(unseen)} ` : ""}remembered`].filter(Boolean).join("; ");
      return { title: `${whole(objects.length)} × ${this.floor.spelt(kind)}`, text, why: idsOf(objects), isCurrent: this.floor.objects.get(this.chosen)?.kind === kind };
    }, (kind) => {
      const ids = of(kind).map(({ name }) => name);
      this.choose(ids[ids.indexOf(this.chosen) + 1] ?? null);
    });
  }

  /** List how much is left of the ground, and of each class of targets. */
  countLeft() {
    const { hasJob, wanted, classes, searched } = this.floor;
    this.list("left", [...(searched ? [null] : []), ...(hasJob ? [...wanted].sort(byName) : [])], (kind) => {
      if (kind == null) return { title: "ground", text: `${searched.percent} % left`, why: `not searched in the last ${span(1000 * searched.seconds)}` };
      const all = (classes.get(kind) ?? []).filter((object) => !this.floor.isUnconfirmed(object));
      const [claimed, dismissed] = ["holder", "dismissed"].map((key) => all.filter((object) => object[key]).length);
      const text = [`${whole(all.length - dismissed)} left`, claimed && `${claimed} claimed`, dismissed && `${whole(dismissed)} dismissed`];
      return { title: this.floor.spelt(kind), text: text.filter(Boolean).join("; ") };
    });
  }

  /** Name in the legend only what the map has. An entry has a symbol, or else a style of its name in style.css. */
  fitLegend(kinds, objects, claims) {
    const { remembered, hall, links, isScanned, searched } = this.floor;
    const [places, observers] = [[...this.floor.places.values()], [...this.floor.observers.values()]];
    const entries = [
      ...kinds.map((kind) => [this.floor.spelt(kind), symbolOf(kind)]),
      remembered.length && ["remembered"],
      objects.some(({ dismissed }) => dismissed) && ["dismissed", STRIKE],
      places.some(({ fixed }) => fixed) && ["device", CAMERA],
      places.some(({ fixed }) => !fixed) && ["robot", ROBOT],
      hall.shelves.length && ["solid"],
      claims && ["claim"],
      links.some(([, , state]) => state === "up") && ["link"],
      links.some(([, , state]) => state === "down") && ["broken link"],
      searched && ["searched"],
      observers.some(({ outline }) => outline.length) && ["watched"],
      isScanned && ["unwatched"],
    ];
    const icon = ({ shape, colour }) => svg("svg", { viewBox: "-1.9 -1.9 3.8 3.8" }, svg("polygon", { points: shape, fill: `var(--${colour})` }));
    const items = entries.filter(Boolean).map(([name, symbol]) => h("li", { class: !symbol && name }, symbol ? icon(symbol) : h("i"), name));
    fill(this.part("legend"), ...items, h("li", { id: "gestures", text: GESTURES }));
  }

  /** Fill one of the lists. `row(name)` returns `{title, text, why, model, isBad, isHeld, isCurrent}`; with `onChoose`, the titles are buttons. */
  list(part, all, row, onChoose) {
    const element = this.part(part);
    element.hidden = !all.length;
    const make = (name) => h("li", {}, onChoose ? h("button", { class: "plain", onclick: () => onChoose(name) }) : h("b"), h("span"), h("small"), h("small"));
    show(element.querySelector("ul"), all, (name) => name, make, (item, name) => {
      const { title, text, why = "", model = "", isBad, isHeld, isCurrent } = row(name);
      writeAll(item.children, [title, text]);
      writeProse(item.children[2], why);
      writeProse(item.children[3], model);
      item.className = isBad ? "bad" : isHeld ? "held" : isCurrent ? "current" : "";
    });
  }

  /** Return the description of the chosen object. */
  details() {
    if (this.chosen == null) return [];
    const object = this.floor.objects.get(this.chosen);
    if (!object) return [h("span", { text: "That object is no longer on the map." })];
    const { kind, name, label, position, velocity, error, observers, holder, radius, dismissed } = object;
    const isTracked = !label || observers.some((each) => this.floor.observers.has(each)); // a report has no error or speed
    const who = observers.length ? `${isTracked ? "seen" : "reported"} by ${names(observers, 12)}` : "remembered: nobody sees it now";
    const [x, y, speed] = [...position, Math.hypot(...velocity)].map((number) => rounded(number, 10));
    const estimate = isTracked ? `, ± ${rounded(error, 1)} m; ${speed} m/s` : "";
    const state = [who, holder && `claimed by ${holder}`, dismissed && "dismissed"].filter(Boolean).join("; ");
    return [h("b", { text: `${this.floor.spelt(kind)} ${label ?? name}` }), h("span", { text: state }), h("small", { text: `x ${x} m, y ${y} m${estimate}${radius ? `; radius ${rounded(radius, 1)} m` : ""}` })];
  }
}

/** List the ids that agents have given some objects. Equal ids differ by their devices. */
function idsOf(objects) {
  const reported = objects.filter(({ label }) => label).sort((a, b) => byName(a.label, b.label));
  const ids = reported.map(({ label }) => label);
  return names(ids.map((id, at) => (ids[at - 1] === id || ids[at + 1] === id ? `${id} of ${reported[at].observers[0]}` : id)).sort(byName), 8);
}

/** Return the versions that a device runs, and its newest result. */
function modelWords(device) {
  const versions = device.models.map(({ name, running }) => `${name} ${running ? `version ${running}` : "is not running"}`);
  return [names(versions, 2), device.result].filter(Boolean).join("\n");
}

/** The caption that a demo publishes. */
export class Caption {
  constructor(section) {
    this.section = section;
  }

  update(fleet) {
    const { text = "", command } = fleet.captions.get("demo") ?? {};
    const [words, code] = this.section.children;
    this.section.hidden = !text;
    code.hidden = !command;
    write(words, text);
    write(code, command ?? "");
  }
}
