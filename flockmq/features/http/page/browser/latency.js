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

export class Latency extends Surface {
  constructor(section) {
    super(section);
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
    this.draw();
  }

  point(x) {
    this.over = x;
    this.describe();
    this.draw();
  }

  /** Write the current values, or those of the second under the pointer, into the legend. */
  describe() {
    const second = this.chosen() ?? this.seconds.at(-1);
    writeAll(this.values, LINES.map(({ at }) => duration(second?.[at])));
  }

  chosen() {
    if (this.over == null || !this.seconds.length) return null;
    const part = (this.over - LEFT) / (this.width - LEFT);
    const wanted = this.seconds.at(-1)[0] - this.span * 1000 * (1 - part);
    return this.seconds.reduce((a, b) => (Math.abs(b[0] - wanted) < Math.abs(a[0] - wanted) ? b : a));
  }

  paint() {
    const { width, height, colours } = this;
    const end = this.seconds.at(-1)?.[0] ?? 0;
    const span = (this.span ?? 15) * 1000;
    const shown = this.seconds.filter(([at]) => at > end - span);
    const sorted = shown.flatMap((second) => [second[2], second[3]]).filter((ms) => ms != null).sort((a, b) => a - b);
    const most = nice(Math.max(1, (sorted[Math.floor(sorted.length * 0.98)] ?? 0) * 1.1));
    const place = (at, ms) => [
      LEFT + (width - LEFT) * (1 - (end - at) / span),
      TOP + (height - TOP - BOTTOM) * (1 - Math.min(ms / most, 1.02)),
    ];
    for (const part of [0, 0.5, 1]) {
      const [, y] = place(end, most * part);
      this.path([[LEFT, y], [width, y]]).stroke(colours.line, 1);
      const text = part ? duration(most * part).replace(".0 ", " ") : "0";
      this.write(text, LEFT - 8, y, { size: 11, align: "right", colour: colours.soft, halo: false });
    }
    for (const seconds of this.labels ?? []) {
      const text = seconds % 60 ? `${seconds} s ago` : `${seconds / 60} min ago`;
      this.write(text, place(end - seconds * 1000, 0)[0], height - 7, { size: 11, colour: colours.soft, halo: false });
    }
    for (const line of LINES) this.drawLine(shown, line, place);
    const chosen = this.chosen();
    if (!chosen) return;
    const [x] = place(chosen[0], 0);
    this.path([[x, TOP], [x, height - BOTTOM]]).stroke(colours.soft, 1);
  }

  drawLine(seconds, { at, dash, colour }, place) {
    const known = seconds.filter((second) => second[at] != null);
    const line = (column) => known.map((second) => place(second[0], second[column]));
    if (dash) this.path(line(at)).stroke(this.colours[colour], 1.75, 1, dash);
    else this.path([...line(at), ...line(1).reverse()]).fill(this.colours[colour], 0.18); // back along the medians
  }
}
