// The page's model of the fleet: the state from the live feed, and views derived from it.

import { byDevices, byName, moment, names, rounded, span } from "./dom.js";
import { deviceOf } from "./floor.js";

const SECTIONS = ["states", "since", "resources", "links", "obstacles", "objects", "observers", "zones", "halls", "scanned", "searched", "places", "agreement", "captions", "commands", "models", "running", "decisions", "results", "dated", "readings", "shared"];
const NONE_LEFT_OUT = { obstacles: 0, objects: 0, shared: 0 };
const EVENTS_MAX = 300;
const SECONDS_MAX = 300;

const BROKEN_MS = 30_000; // how long a link between two live devices is shown as broken; they may no longer need it

const OF_MOTORS = ["agent", "motors", "stop"]; // with such a problem, a robot's motors may not have its model's result
const STOPS = { on: "motors stopped", unheard: "stop not confirmed" };
export const STATES = { up: "up", lost: "lost", stopped: "stopped", unheard: "not seen yet" };

/** The fleet as the device sees it. `apply` updates it with the frames of the live feed. */
export class Fleet {
  constructor() {
    this.reader = { device: "", site: "", acts: false, drills: [] };
    this.clear();
  }

  clear() {
    for (const name of SECTIONS) this[name] = new Map();
    this.broken = new Map(); // when links went down, by their two devices
    this.events = [];
    this.seconds = [];
    this.figures = { links: {}, problems: [], rate: 0 };
    this.more = NONE_LEFT_OUT; // how many the device left out
    this.earlier = 0; // number of older events that are no longer kept
    this.silent = null; // since when a remote site has been silent, by the device's monotonic time; 0: never heard
    this.offset = 0; // from the device's monotonic time to this browser's clock
  }

  /** Apply a frame, and return the names of the sections that have changed. */
  apply(frame) {
    if (frame.full) this.clear();
    this.offset = Date.now() - frame.now;
    this.silent = frame.silent ?? null;
    const changed = new Set(frame.full ? [...SECTIONS, "events", "seconds", "figures"] : []);
    for (const [name, records] of Object.entries(frame.fleet)) {
      changed.add(name);
      for (const [key, record] of Object.entries(records)) {
        if (record === null) this[name].delete(key);
        else this[name].set(key, record);
        if (name === "links" && !frame.full) this.broken.set(pair(...key.split(" ")), record?.[0] === false ? Date.now() : 0);
      }
    }
    const newest = this.events[0]?.[0] ?? 0;
    for (const event of frame.events ?? []) {
      if (event[0] > newest) this.events.unshift(event);
      changed.add("events");
    }
    this.events.length = Math.min(this.events.length, EVENTS_MAX);
    this.earlier = (this.events.at(-1)?.[0] ?? 1) - 1; // numbers start at 1
    const latest = this.seconds.at(-1)?.[0] ?? 0;
    for (const second of frame.seconds ?? []) {
      if (second[0] > latest) this.seconds.push(second);
      changed.add("seconds");
    }
    this.seconds.splice(0, this.seconds.length - SECONDS_MAX);
    if (frame.figures) {
      for (const other of Object.keys(this.figures.links)) {
        if (!(other in frame.figures.links)) this.broken.set(pair(this.reader.device, other), Date.now());
      }
      this.figures = frame.figures;
      changed.add("figures");
    }
    this.more = frame.more ?? NONE_LEFT_OUT;
    if (["states", "links", "figures"].some((name) => changed.has(name))) this.links_ = null;
    return changed;
  }

  /**
   * Return all links as `[a, b, state, rtt, dropped]`. The state is up, down, unknown, or stopped if one of the
   * devices is stopped. The number of dropped bundles is known only for this device's links.
   */
  pairs() {
    if (this.links_) return this.links_;
    const found = new Map();
    for (const [key, [isUp, rtt]] of this.links) {
      const [a, b] = key.split(" ").sort();
      const known = found.get(pair(a, b));
      found.set(pair(a, b), [a, b, isUp && known?.[2] !== "down" ? "up" : "down", rtt ?? known?.[3] ?? null]);
    }
    const self = this.reader.device; // its own link states are newer than the published ones
    for (const link of found.values()) if (link.includes(self)) link[2] = "down";
    for (const [other, [rtt, , dropped]] of Object.entries(this.figures.links)) {
      found.set(pair(self, other), [...[self, other].sort(), "up", rtt, dropped]);
    }
    for (const [key, link] of found) {
      const ends = [this.states.get(link[0]), this.states.get(link[1])];
      const silent = ends.filter((state) => state !== "up").length;
      if (ends.includes("stopped")) link[2] = "stopped";
      else if (silent === 2 && link[2] === "up") link[2] = "unknown"; // both ends are silent, so "up" is stale
      else if (silent) link[2] = "down";
      else if (link[2] === "down" && Date.now() - (this.broken.get(key) ?? 0) > BROKEN_MS) found.delete(key);
    }
    this.links_ = [...found.values()];
    return this.links_;
  }

  /** Whether the fleet has only one device, so that there is no mesh to show. */
  get isAlone() {
    return this.states.size === 1;
  }

  /** The number of real objects: those on maps, and the obstacles without a place. */
  get objectCount() {
    return this.objects.size + this.obstacles.size + this.more.objects + this.more.obstacles;
  }

  /** Return the names of the devices that are in a state. */
  inState(state) {
    return those(this.states, state);
  }

  /** Return whether a device is meant to run: it was neither stopped nor removed. */
  isExpected(name) {
    return (this.states.get(name) ?? "stopped") !== "stopped";
  }

  /** Return the commands of a device that is up, as `{topic, text, why, age}`; `why` explains an active fallback. */
  commandsOf(name) {
    const commands = (this.states.get(name) === "up" && this.commands.get(name)) || [];
    return commands.map(({ topic, value, why, age }) => ({ topic, why, age, text: briefly(value) }));
  }

  problemsOf(name) {
    return this.figures.problems.filter(({ device }) => (device || this.reader.device) === name);
  }

  /** Return what is wrong with the agents of a device, such as "the agent has crashed". */
  agentFailures(name) {
    return this.problemsOf(name).filter(({ kind, level }) => kind === "agent" && level !== "note").map(({ what }) => what);
  }

  /** Return why the robot of a device that is up does not drive, as `{text, why, isBad}`; otherwise null. */
  heldOf(name) {
    const { stop, reasons = [], permitted } = this.resources.get(name) ?? {};
    if (this.states.get(name) !== "up" || !(stop || reasons.length)) return null;
    const failures = this.agentFailures(name); // they explain the other reasons
    const state = STOPS[stop] ?? (reasons.length && (permitted ? "does not follow its model" : "may not move"));
    const [text, ...why] = [state, ...(failures.length ? failures : reasons)].filter(Boolean);
    return text ? { text, why: why.join("; "), isBad: stop === "unheard" || failures.length > 0 } : null;
  }

  /** Return whether the devices agree, as `{level, text}`; null if there are none to compare. */
  agreed() {
    if (this.isAlone || this.reader.other) return null;
    const [agree, differ, untold] = ["agrees", "differs", "untold"].map((state) => those(this.agreement, state));
    const lost = this.inState("lost").length;
    const compared = this.agreement.size - untold.length;
    const rest = [lost && `${lost} out of reach`, untold.length && `${untold.length} not compared`];
    const say = (level, text) => ({ level, text: [text, ...rest].filter(Boolean).join("; ") });
    if (differ.length) return say("bad", `${names(differ.sort(byName), 3)} ${differ.length > 1 ? "disagree" : "disagrees"} with ${this.reader.device}`);
    if (!compared) return say("note", "no device to compare with");
    if (agree.length < compared) return say("note", `comparing: ${agree.length + 1} of ${compared + 1} devices agree`);
    return rest.some(Boolean) ? say("note", `${compared + 1} devices agree`) : say("good", `all ${compared + 1} devices agree`);
  }

  /** Return a summary of each device, those with a problem first. */
  devices() {
    const found = new Map();
    for (const [name, state] of this.states) {
      const resources = this.resources.get(name) ?? {};
      const since = this.since.has(name) ? this.since.get(name) + this.offset : null; // by this browser's clock
      found.set(name, { name, state, since, ...resources, held: this.heldOf(name), models: [], senses: Boolean(resources.sensors), links: 0, decision: null, result: "", obstacles: 0 });
    }
    const each = (section, use) => {
      for (const [key, record] of section) {
        const space = key.indexOf(" ");
        const device = found.get(key.slice(0, space));
        if (device) use(device, key.slice(space + 1), record);
      }
    };
    each(this.running, (device, name, [state, version, running, reason, errors]) =>
      device.models.push({ name, state, version, running, reason, errors }));
    each(this.results, (device, name, items) => {
      const at = this.dated.get(`${device.name} ${name}`);
      const age = at == null ? "" : ` (${span(Date.now() - at - this.offset)} ago)`;
      const isInDoubt = device.held || (device.stop && this.problemsOf(device.name).some(({ kind }) => OF_MOTORS.includes(kind)));
      device.result = device.state === "up" && !isInDoubt ? items.map((item) => item.map(briefly).join(" ")).join(" · ") + age : "";
    });
    each(this.decisions, (device, _name, ms) => (device.decision = Math.max(device.decision ?? 0, ms)));
    each(this.obstacles, (device) => device.obstacles++);
    for (const { observers } of this.objects.values()) {
      for (const name of new Set(observers.map(deviceOf))) if (found.has(name)) found.get(name).obstacles++;
    }
    each(this.readings, (device) => (device.senses = true));
    for (const [a, b, state] of this.pairs()) {
      if (state !== "up") continue;
      for (const name of [a, b]) if (found.has(name)) found.get(name).links++;
    }
    const order = { lost: 0, unheard: 1, up: 2, stopped: 3 };
    return [...found.values()].sort((a, b) => order[a.state] - order[b.state] || byName(a.name, b.name));
  }

  /** Return each published model with the state of its rollout. */
  rollouts() {
    const found = new Map();
    for (const [name, version] of this.models) found.set(name, { name, version, devices: [] });
    for (const [key, [state, version, running, reason]] of this.running) {
      const [device, name] = key.split(" ");
      if (this.states.get(device) === "stopped") continue;
      if (!found.has(name)) found.set(name, { name, version, devices: [] });
      const model = found.get(name);
      const runs = running === model.version;
      const step = runs ? "runs" : ["failed", "held", "rolled-back", "refused"].includes(state) ? "failed" : "waits";
      model.devices.push({ device, state, version, running, reason, step });
    }
    return [...found.values()].sort((a, b) => byName(a.name, b.name));
  }

  /** Return the headline: `{level, title, text, others}`. The device sends its problems sorted, worst first. */
  verdict() {
    const devices = this.devices();
    const { other } = this.reader;
    if (this.silent != null) return { level: "bad", title: `${other} is lost`, text: this.silence(devices.length) };
    if (other && !devices.length) return { level: "note", title: `Waiting for ${other}`, text: "Its state arrives within a few seconds." };
    const inOrder = (problems) => byDevices(problems, sameProblem).map(inWords);
    const isAside = ({ kind }) => kind === "clients_logins_refused"; // one user's mistake
    const others = inOrder(this.figures.problems.filter(isAside));
    const listed = this.figures.problems.filter((problem) => !isAside(problem));
    const lost = this.inState("lost").map((device) => ({ kind: "device", device, what: "is lost" })); // a second before its problem
    // A robot that may move lists idle motors as a problem itself, unless they rest only briefly, as for a gripper.
    const held = devices.filter((device) => device.held && !device.permitted).map(({ name, held: { text, why } }) => ({ device: name, what: text, why, level: "note" }));
    const [first, ...rest] = inOrder(listed.length ? listed : [...lost, ...held]);
    if (first) return { ...first, others: [...rest, ...others] };
    const up = this.inState("up").length;
    const expected = devices.length - this.inState("stopped").length;
    const waiting = this.rollouts().find(({ devices: all }) => all.some(({ step }) => step === "waits"));
    const well = (text) => ({ level: "good", title: "All is well", text, others });
    if (waiting) {
      const { name, version, devices: all } = waiting;
      return well(`${name} version ${version} is rolling out: ${all.filter(({ step }) => step === "runs").length} of ${all.length}`);
    }
    if (expected < 2) return well(other || devices.length > 1 ? "One device is up." : "This device knows no other devices.");
    return well(up < expected ? `${up} of ${expected} devices have been seen so far.` : `All ${up} devices are up.`);
  }

  /** Return the text for a remote site that is silent. */
  silence(known) {
    const since = this.silent ? `Last seen ${moment(this.silent + this.offset)}.` : "This device has never heard from it.";
    const old = known ? "The dashboard shows its last known state." : "";
    return [since, old, "One of the two sites may have lost its connection to the backbone."].filter(Boolean).join(" ");
  }
}

/** Return a key that is equal for the same problem on several devices. A device's own state is a sentence about it alone. */
const sameProblem = ({ kind, device, what, why, do: remedy }) => JSON.stringify([kind === "device" ? device : !device, what, why, remedy]);

/** Format a problem for display. Its texts may begin with a name, so they keep their case. */
function inWords({ kind, device, devices, what, level = "bad", why, do: remedy, for_s: seconds = 0 }) {
  const since = seconds >= 1 && `Since ${moment(Date.now() - 1000 * seconds)}.`;
  const text = [why && `Details: ${why}.`, remedy && `Suggested fix: ${remedy}.`, since].filter(Boolean).join(" ");
  const separator = kind === "device" ? " " : ": "; // the device is the subject, as in "cellar is lost"
  return { level: level === "note" ? "note" : "bad", title: device ? names(devices) + separator + what : what, text };
}

const those = (section, state) => [...section.keys()].filter((name) => section.get(name) === state);
const briefly = (value) => (typeof value === "number" ? rounded(value, Math.max(Math.abs(value), 1)) : value);
const pair = (a, b) => (a < b ? `${a} ${b}` : `${b} ${a}`);
