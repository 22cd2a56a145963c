// Draws the devices and their links.

import { Surface, moves } from "./canvas.js";
import { count, duration, whole } from "./dom.js";
import { STATES } from "./fleet.js";
import { arrange } from "./layout.js";

const GLIDE_MS = 500;
const LABELS_MAX = 30; // with more devices, only those with a problem and the one under the pointer are labelled
const TIMES_MAX = 14; // maximum number of links that show their round-trip time
const DASHES = { up: [], down: [5, 6], unknown: [1, 5], stopped: [1, 5] };
const COLOURS = { up: "good", lost: "bad", stopped: "soft", unheard: "note" };

/** The drawing of the mesh. `onChoose(name)` is called when the user clicks a device. */
export class Mesh extends Surface {
  constructor(section, onChoose) {
    super(section);
    this.nodes = new Map();
    this.links = [];
    this.over = null;
    this.canvas.addEventListener("pointermove", (event) => this.point(event));
    this.canvas.addEventListener("pointerleave", () => this.point(null));
    this.canvas.addEventListener("click", (event) => {
      this.point(event);
      if (this.over) onChoose(this.over);
    });
  }

  update(fleet) {
    const devices = fleet.devices();
    this.self = fleet.reader.device;
    this.links = fleet.pairs();
    const shape = `${devices.map(({ name }) => name).sort()}|${this.links.map(([a, b]) => `${a} ${b}`).sort()}`;
    const before = this.nodes;
    this.nodes = new Map(devices.map((device) => [device.name, { ...before.get(device.name), ...device }]));
    if (shape !== this.shape) {
      this.shape = shape;
      const places = arrange([...this.nodes.keys()].sort(), this.links);
      for (const [name, place] of places) {
        const node = this.nodes.get(name);
        [node.from, node.to, node.since] = [node.at ?? place, place, performance.now()];
      }
    }
    const up = this.links.filter(([, , state]) => state === "up");
    const trips = up.map(([, , , rtt]) => rtt).filter((rtt) => rtt != null).sort((a, b) => a - b);
    const usual = trips.length ? `, typical round trip ${duration(trips[trips.length >> 1])}` : "";
    this.about.textContent = `${count(up.length, "link")}${usual}`;
    const troubled = devices.filter(({ state }) => state !== "up").map(({ name, state }) => `${name} ${STATES[state]}`);
    const broken = this.links.filter(([, , state]) => state === "down").map(([a, b]) => `${a} to ${b}`);
    this.canvas.setAttribute("aria-label", [
      `${count(devices.length, "device")} and ${count(up.length, "link")}.`,
      troubled.length ? `${troubled.slice(0, 10).join(", ")}.` : "",
      broken.length ? `Broken links: ${broken.slice(0, 10).join(", ")}.` : "",
    ].join(" "));
    this.draw();
  }

  point(event) {
    const found = event && this.near(event.offsetX, event.offsetY);
    if (found === this.over) return;
    this.over = found;
    this.canvas.style.cursor = found ? "pointer" : "";
    this.draw();
  }

  near(x, y) {
    let best = [24, null];
    for (const { name, x: atX, y: atY } of this.nodes.values()) {
      const distance = Math.hypot(atX - x, atY - y);
      if (distance < best[0]) best = [distance, name];
    }
    return best[1];
  }

  paint(now) {
    const size = Math.max(4.5, Math.min(12, 13 - this.nodes.size / 10));
    const isMoving = this.place(size, now);
    this.shade(size);
    for (const link of this.links) this.drawLink(link);
    for (const node of this.nodes.values()) this.drawDevice(node, size);
    this.drawNames(size);
    return isMoving;
  }

  drawLink([a, b, state, rtt, dropped]) {
    const { colours } = this;
    const [from, to] = [this.nodes.get(a), this.nodes.get(b)];
    if (!from || !to) return;
    const isOver = a === this.over || b === this.over;
    const alpha = this.over && !isOver ? 0.25 : 1;
    const width = state === "up" ? (this.nodes.size > LABELS_MAX ? 1 : 1.75) : 1.5;
    this.path([[from.x, from.y], [to.x, to.y]]).stroke(state === "down" ? colours.bad : colours.strong, width, alpha, DASHES[state]);
    const [x, y] = [(from.x + to.x) / 2, (from.y + to.y) / 2];
    if (state === "down") this.cross(x, y, 4, alpha);
    else if (dropped) this.write(`${duration(rtt)}, ${whole(dropped)} dropped`, x, y, { size: 11, colour: colours.bad, alpha });
    else if (rtt != null && state === "up" && (this.links.length <= TIMES_MAX || isOver)) this.write(duration(rtt), x, y, { size: 11, colour: colours.soft, alpha });
  }

  /** Animate the devices towards their positions, and return whether they are still moving. */
  place(size, now) {
    const { width, height } = this;
    const [side, top] = [Math.min(70, width / 6), size + 16];
    let isMoving = false;
    for (const node of this.nodes.values()) {
      const passed = moves() ? Math.min(1, (now - node.since) / GLIDE_MS) : 1;
      const eased = 1 - (1 - Math.max(0, passed)) ** 3;
      node.at = node.to.map((to, axis) => node.from[axis] + (to - node.from[axis]) * eased);
      const [x, y] = height > width ? [node.at[1], node.at[0]] : node.at; // align the layout's longest side with that of the canvas
      node.x = side + x * (width - 2 * side);
      node.y = top + y * (height - 2 * top - 14);
      isMoving ||= passed < 1;
    }
    return isMoving;
  }

  /** Shade the part of the network that is out of reach. */
  shade(size) {
    const dots = [...this.nodes.values()].filter(({ state }) => state === "lost").map(({ x, y }) => [[x, y], [x + 0.1, y]]);
    if (!dots.length) return;
    const links = this.links.filter(([, , state]) => state === "unknown").map(([a, b]) => [a, b].map((name) => [this.nodes.get(name).x, this.nodes.get(name).y]));
    this.path(...dots, ...links).stroke(this.colours.bad, size * 5, 0.1);
  }

  drawDevice({ name, state, x, y }, size) {
    const colour = this.colours[COLOURS[state]];
    this.disc(x, y, size).fill(state === "up" ? colour : this.colours.panel).stroke(colour, 2, 1, state === "unheard" ? [3, 3] : []);
    if (state === "lost") this.cross(x, y, size * 0.4);
    if (state === "stopped") this.rectangle([x - size * 0.35, y - size * 0.35, size * 0.7, size * 0.7]).fill(colour);
    if (name === this.self || name === this.over) this.disc(x, y, size + 4).stroke(colour, 1.5);
  }

  /** Write names above all dots and within the drawing. Those that would cover another name are left out. */
  drawNames(size) {
    const { width, height, colours } = this;
    const rank = ({ name, state }) => (name === this.over ? 0 : name === this.self ? 1 : state === "lost" ? 2 : 3);
    const taken = [];
    for (const node of [...this.nodes.values()].sort((a, b) => rank(a) - rank(b))) {
      if (this.nodes.size > LABELS_MAX && rank(node) === 3) break;
      const style = { size: 12.5, weight: rank(node) < 2 ? 600 : 500 };
      const half = Math.min(this.measure(node.name, style) / 2 + 3, width / 2);
      const x = Math.min(Math.max(node.x, half), width - half);
      const y = Math.min(node.y + size + 13, height - 8);
      if (taken.some(([otherX, otherY, otherHalf]) => Math.abs(x - otherX) < half + otherHalf && Math.abs(y - otherY) < 14)) continue;
      taken.push([x, y, half]);
      const colour = node.state === "up" ? colours.text : colours[COLOURS[node.state]];
      this.write(node.name, x, y, { ...style, colour });
    }
  }

  cross(x, y, size, alpha = 1) {
    this.path([[x - size, y - size], [x + size, y + size]], [[x + size, y - size], [x - size, y + size]]);
    this.stroke(this.colours.panel, 5, alpha).stroke(this.colours.bad, 2, alpha);
  }
}
