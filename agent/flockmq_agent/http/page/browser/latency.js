// Draws the latencies of the last minutes.

import { Surface, nice } from "./canvas.js";
import { duration, h, write, writeAll } from "./dom.js";

const SPANS = [[15, [10, 5]], [30, [20, 10]], [60, [45, 30, 15]], [120, [90, 60, 30]], [300, [240, 180, 120, 60]]]; // time spans in seconds, each with its labelled ticks
const LINES = [
  { at: 1, name: "Inference", colour: "accent", dash: [], style: "full" },
  { at: 2, name: "slowest 1 %", colour: "accent", style: "band" },
  { at: 3, name: "Round trip", colour: "note", dash: [5, 4], style: "dashed" },
];
const [LEFT, BOTTOM, TOP] = [52, 20, 8];

export class Latency {
  constructor(section) {
    this.section = section;
    this.canvas = section.querySelector("canvas");
    this.about = section.querySelector(".about");
    this.surface = new Surface(this.canvas, (...drawing) => this.draw(...drawing));
    this.seconds = [];
    this.over = null;
    this.values = LINES.map(({ name, style, colour }) => {
      const value = h("b");
      section.querySelector(".legend").append(h("li", { class: `${style} ${colour}` }, h("i"), `${name} `, value));
      return value;
    });
    this.canvas.addEventListener("pointermove", ({ offsetX }) => this.point(offsetX));
    this.canvas.addEventListener("pointerleave", () => this.point(null));
  }

  update(fleet) {
    this.seconds = fleet.seconds;
    this.section.classList.toggle("empty", !this.seconds.some((second) => second[1] != null || second[3] != null));
    const known = (this.seconds.at(-1)?.[0] - this.seconds[0]?.[0]) / 1000 || 0;
    [this.span, this.labels] = SPANS.find(([span]) => known <= span + 1) ?? SPANS.at(-1);
    write(this.about, this.span < 120 ? `last ${this.span} seconds` : `last ${this.span / 60} minutes`);
    this.describe();
    const words = LINES.map(({ name }, at) => `${name}: ${this.values[at].textContent}`);
    this.canvas.setAttribute("aria-label", `Latencies now. ${words.join(". ")}.`);
    this.surface.draw();
  }

  point(x) {
    this.over = x;
    this.describe();
    this.surface.draw();
  }

  /** Write the current values, or those of the second under the pointer, into the legend. */
  describe() {
    const second = this.chosen() ?? this.seconds.at(-1);
    writeAll(this.values, LINES.map(({ at }) => duration(second?.[at])));
  }

  chosen() {
    if (this.over == null || !this.seconds.length) return null;
    const part = (this.over - LEFT) / (this.surface.width - LEFT);
    const wanted = this.seconds.at(-1)[0] - this.span * 1000 * (1 - part);
    return this.seconds.reduce((a, b) => (Math.abs(b[0] - wanted) < Math.abs(a[0] - wanted) ? b : a));
  }

  draw(context, width, height, colours) {
    const end = this.seconds.at(-1)?.[0] ?? 0;
    const span = (this.span ?? 15) * 1000;
    const shown = this.seconds.filter(([at]) => at > end - span);
    const sorted = shown.flatMap((second) => [second[2], second[3]]).filter((ms) => ms != null).sort((a, b) => a - b);
    const most = nice(Math.max(1, (sorted[Math.floor(sorted.length * 0.98)] ?? 0) * 1.1));
    const place = (at, ms) => [
      LEFT + (width - LEFT) * (1 - (end - at) / span),
      TOP + (height - TOP - BOTTOM) * (1 - Math.min(ms / most, 1.02)),
    ];
    context.lineWidth = 1;
    context.strokeStyle = colours.line;
    for (const part of [0, 0.5, 1]) {
      const [, y] = place(end, most * part);
      context.beginPath();
      context.moveTo(LEFT, y);
      context.lineTo(width, y);
      context.stroke();
      const text = part ? duration(most * part).replace(".0 ", " ") : "0";
      this.surface.write(text, LEFT - 8, y, { size: 11, align: "right", colour: colours.soft, halo: false });
    }
    for (const seconds of this.labels ?? []) {
      const text = seconds % 60 ? `${seconds} s ago` : `${seconds / 60} min ago`;
      this.surface.write(text, place(end - seconds * 1000, 0)[0], height - 7, { size: 11, colour: colours.soft, halo: false });
    }
    for (const line of LINES) this.drawLine(context, shown, line, place, colours);
    const chosen = this.chosen();
    if (!chosen) return;
    const [x] = place(chosen[0], 0);
    context.strokeStyle = colours.soft;
    context.lineWidth = 1;
    context.beginPath();
    context.moveTo(x, TOP);
    context.lineTo(x, height - BOTTOM);
    context.stroke();
  }

  drawLine(context, seconds, { at, dash, colour }, place, colours) {
    const points = seconds.filter((second) => second[at] != null);
    if (!points.length) return;
    context.beginPath();
    for (const second of points) context.lineTo(...place(second[0], second[at]));
    if (dash) {
      context.setLineDash(dash);
      context.strokeStyle = colours[colour];
      context.lineWidth = 1.75;
      context.stroke();
      context.setLineDash([]);
      return;
    }
    for (const second of points.toReversed()) context.lineTo(...place(second[0], second[1])); // back along the medians
    context.globalAlpha = 0.18;
    context.fillStyle = colours[colour];
    context.fill();
    context.globalAlpha = 1;
  }
}
