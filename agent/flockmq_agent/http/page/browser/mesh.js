// Draws the devices and their links.

import { Surface, moves } from "./canvas.js";
import { count, duration, whole } from "./dom.js";
import { STATES } from "./fleet.js";
import { arrange } from "./layout.js";

const GLIDE_MS = 500;
const LABELS_MAX = 30; // with more devices, only those with a problem and the one under the pointer are labelled
const TIMES_MAX = 14; // maximum number of links that show their round-trip time

/** The drawing of the mesh. `onChoose(name)` is called when the user clicks a device. */
export class Mesh {
  constructor(section, onChoose) {
    this.canvas = section.querySelector("canvas");
    this.about = section.querySelector(".about");
    this.surface = new Surface(this.canvas, (...drawing) => this.draw(...drawing));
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
    this.surface.draw();
  }

  point(event) {
    const found = event && this.near(event.offsetX, event.offsetY);
    if (found === this.over) return;
    this.over = found;
    this.canvas.style.cursor = found ? "pointer" : "";
    this.surface.draw();
  }

  near(x, y) {
    let best = [24, null];
    for (const { name, x: atX, y: atY } of this.nodes.values()) {
      const distance = Math.hypot(atX - x, atY - y);
      if (distance < best[0]) best = [distance, name];
    }
    return best[1];
  }

  draw(context, width, height, colours, now) {
    const size = Math.max(4.5, Math.min(12, 13 - this.nodes.size / 10));
    const isMoving = this.place(width, height, size, now);
    this.shade(context, size, colours);
    const nearby = (a, b) => !this.over || a === this.over || b === this.over;
    for (const [a, b, state, rtt, dropped] of this.links) {
      const [from, to] = [this.nodes.get(a), this.nodes.get(b)];
      if (!from || !to) continue;
      context.globalAlpha = nearby(a, b) ? 1 : 0.25;
      context.beginPath();
      context.moveTo(from.x, from.y);
      context.lineTo(to.x, to.y);
      context.setLineDash({ up: [], down: [5, 6], unknown: [1, 5], stopped: [1, 5] }[state]);
      context.strokeStyle = state === "down" ? colours.bad : colours.strong;
      context.lineWidth = state === "up" ? (this.nodes.size > LABELS_MAX ? 1 : 1.75) : 1.5;
      context.stroke();
      context.setLineDash([]);
      const [x, y] = [(from.x + to.x) / 2, (from.y + to.y) / 2];
      if (state === "down") cross(context, x, y, 4, colours);
      else if (dropped) this.surface.write(`${duration(rtt)}, ${whole(dropped)} dropped`, x, y, { size: 11, colour: colours.bad });
      else if (rtt != null && state === "up" && (this.links.length <= TIMES_MAX || (this.over && nearby(a, b)))) {
        this.surface.write(duration(rtt), x, y, { size: 11, colour: colours.soft });
      }
    }
    context.globalAlpha = 1;
    for (const node of this.nodes.values()) this.drawDevice(context, node, size, colours);
    this.drawNames(width, height, size, colours);
    return isMoving;
  }

  /** Animate the devices towards their positions, and return whether they are still moving. */
  place(width, height, size, now) {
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
  shade(context, size, colours) {
    const lost = [...this.nodes.values()].filter(({ state }) => state === "lost");
    if (!lost.length) return;
    context.globalAlpha = 0.1;
    context.strokeStyle = context.fillStyle = colours.bad;
    context.lineWidth = size * 5;
    context.beginPath();
    for (const { x, y } of lost) {
      context.moveTo(x, y);
      context.lineTo(x + 0.1, y);
    }
    for (const [a, b, state] of this.links) {
      if (state !== "unknown") continue;
      context.moveTo(this.nodes.get(a).x, this.nodes.get(a).y);
      context.lineTo(this.nodes.get(b).x, this.nodes.get(b).y);
    }
    context.stroke();
    context.globalAlpha = 1;
  }

  drawDevice(context, node, size, colours) {
    const { name, state, x, y } = node;
    const isOver = this.over === name;
    const colour = { up: colours.good, lost: colours.bad, stopped: colours.soft, unheard: colours.note }[state];
    context.beginPath();
    context.arc(x, y, size, 0, 7);
    context.fillStyle = state === "up" ? colour : colours.panel;
    context.fill();
    context.lineWidth = 2;
    context.strokeStyle = colour;
    context.setLineDash(state === "unheard" ? [3, 3] : []);
    context.stroke();
    context.setLineDash([]);
    if (state === "lost") cross(context, x, y, size * 0.4, colours);
    context.fillStyle = colour;
    if (state === "stopped") context.fillRect(x - size * 0.35, y - size * 0.35, size * 0.7, size * 0.7);
    if (name === this.self || isOver) {
      context.beginPath();
      context.arc(x, y, size + 4, 0, 7);
      context.lineWidth = 1.5;
      context.stroke();
    }
  }

  /** Write names above all dots and within the drawing. Those that would cover another name are left out. */
  drawNames(width, height, size, colours) {
    const rank = ({ name, state }) => (name === this.over ? 0 : name === this.self ? 1 : state === "lost" ? 2 : 3);
    const taken = [];
    for (const node of [...this.nodes.values()].sort((a, b) => rank(a) - rank(b))) {
      if (this.nodes.size > LABELS_MAX && rank(node) === 3) break;
      const style = { size: 12.5, weight: rank(node) < 2 ? 600 : 500 };
      const half = Math.min(this.surface.measure(node.name, style) / 2 + 3, width / 2);
      const x = Math.min(Math.max(node.x, half), width - half);
      const y = Math.min(node.y + size + 13, height - 8);
      if (taken.some(([otherX, otherY, otherHalf]) => Math.abs(x - otherX) < half + otherHalf && Math.abs(y - otherY) < 14)) continue;
      taken.push([x, y, half]);
      const colour = { up: colours.text, lost: colours.bad, stopped: colours.soft, unheard: colours.note }[node.state];
      this.surface.write(node.name, x, y, { ...style, colour });
    }
  }
}

function cross(context, x, y, size, colours) {
  context.beginPath();
  context.moveTo(x - size, y - size);
  context.lineTo(x + size, y + size);
  context.moveTo(x + size, y - size);
  context.lineTo(x - size, y + size);
  context.strokeStyle = colours.panel;
  context.lineWidth = 5;
  context.stroke();
  context.strokeStyle = colours.bad;
  context.lineWidth = 2;
  context.stroke();
}
