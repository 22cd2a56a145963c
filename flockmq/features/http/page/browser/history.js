// Charts of values over time: the mean as a line, and around it the range from minimum to maximum.

import { h, moment, rounded, svg, write, writeAll } from "./dom.js";
import { ask } from "./feed.js";

const SPANS = [[60, "Hour"], [1440, "Day"], [10080, "Week"], [43200, "Month"]];
const POINTS = 240;
const EVERY_MS = 60_000; // a new point comes each minute
const CHARTS = { minutes: 1440, points: 24 }; // range and resolution of the small charts
const NONE = { points: [] };

/** Return a chart of points `[minutes ago, minimum, mean, maximum]`, each of which lasts `step` minutes. */
function draw({ points, step }) {
  const width = reach(points);
  const chart = svg("svg", { viewBox: `0 0 ${width} 100`, preserveAspectRatio: "none", role: "img", "aria-label": scale(points) || "nothing recorded yet" });
  const [low, high] = range(points);
  const y = (one) => (high > low ? 4 + 92 * (1 - (one - low) / (high - low)) : 50).toFixed(1);
  const parts = []; // so that no line hides a gap
  points.forEach((point, at) => {
    if (points[at - 1]?.[0] !== point[0] + step) parts.push([]);
    parts.at(-1).push(point);
  });
  for (const part of parts) {
    const line = (of) => part.flatMap((point) => [0, step].map((after) => `${width - point[0] + after} ${y(point[of])}`));
    chart.append(svg("path", { class: "band", d: `M${[...line(1), ...line(3).reverse()].join("L")}Z` }), svg("path", { class: "line mean", d: `M${line(2).join("L")}` }));
  }
  return chart;
}

/** The charts of a panel's rows, each with its scale beside it. `placeOf(path)` returns the element for a value's chart. */
export class SmallCharts {
  constructor(placeOf) {
    this.placeOf = placeOf;
  }

  async draw(paths) {
    if (!paths.length || (this.drawn === String(paths) && Date.now() - this.drawnAt < EVERY_MS)) return;
    [this.drawn, this.drawnAt] = [String(paths), Date.now()];
    const found = await ask("history", { paths, ...CHARTS });
    for (const path of paths) {
      const series = found[path] ?? NONE;
      this.placeOf(path)?.replaceChildren(h("span", { class: "small" }, draw(series), h("span", { text: scale(series.points) })));
    }
  }
}

/** Return the ends of a chart's scale in words; empty if it has no points. */
function scale(points) {
  if (!points.length) return "";
  const [low, high] = range(points);
  return low === high ? rounded(low, 0) : `${rounded(low, high - low)} to ${rounded(high, high - low)}`;
}

/** Return how many minutes a chart covers. */
const reach = (points) => Math.max(10, points[0]?.[0] ?? 0);

const range = (points) => [Math.min(...points.map(([, low]) => low)), Math.max(...points.map(([, , , high]) => high))];

/** A large chart of one value, with a choice of time ranges. Arrow keys and the pointer select single points. */
export class History {
  constructor(path, unit = "") {
    this.path = path;
    this.unit = unit && ` ${unit}`;
    this.minutes = SPANS[1][0];
    this.points = [];
    this.chosen = null;
    this.chart = h("div", { class: "plot", tabindex: 0, role: "group", "aria-label": "Chart; arrow keys show single points" });
    this.said = h("p", { class: "soft", role: "status" });
    this.ends = [h("span"), h("span"), h("span")];
    this.scale = [h("span"), h("span"), h("span")]; // beside the chart, from the top
    this.buttons = SPANS.map(([minutes, text]) => h("button", { class: "small", text, onclick: () => this.load(minutes) }));
    this.element = h("figure", {}, h("div", { class: "buttons", role: "group", "aria-label": "Time" }, ...this.buttons), h("div", { class: "scaled" }, this.chart, h("p", { class: "scale soft", "aria-hidden": "true" }, ...this.scale)), h("p", { class: "ends soft" }, ...this.ends), this.said);
    this.chart.addEventListener("pointermove", ({ offsetX }) => this.point(reach(this.points) * (1 - offsetX / this.chart.clientWidth) + this.step / 2));
    this.chart.addEventListener("pointerleave", () => this.choose(null));
    this.chart.addEventListener("keydown", ({ key }) => {
      const step = { ArrowLeft: -1, ArrowRight: 1 }[key];
      if (step && this.points.length) this.choose(Math.max(0, Math.min(this.points.length - 1, (this.chosen ?? this.points.length) + step)));
    });
    this.load(this.minutes);
    const timer = setInterval(() => (this.element.isConnected ? this.load(this.minutes) : clearInterval(timer)), EVERY_MS);
  }

  async load(minutes) {
    this.minutes = minutes;
    for (const [at, [each]] of SPANS.entries()) this.buttons[at].setAttribute("aria-pressed", each === minutes);
    try {
      const found = await ask("history", { paths: [this.path], minutes, points: POINTS });
      if (this.minutes !== minutes) return;
      Object.assign(this, found[this.path] ?? NONE);
    } catch (error) {
      write(this.said, error.message);
      return;
    }
    this.chart.replaceChildren(draw(this));
    const [low, high] = range(this.points);
    const marks = !this.points.length ? ["", "", ""] : low === high ? ["", this.text(low), ""] : [high, (low + high) / 2, low].map((mark) => this.text(mark));
    writeAll(this.scale, marks);
    writeAll(this.ends, this.points.length ? [this.time(reach(this.points)), `one point per ${this.step < 60 ? `${this.step} min` : `${this.step / 60} h`}`, this.time(0)] : ["", "", ""]);
    this.choose(null);
  }

  time(ago) {
    return moment((this.now - ago) * 60_000);
  }

  /** Return a value with its unit, rounded for this chart. */
  text(number) {
    const [low, high] = range(this.points);
    return `${rounded(number, high - low)}${this.unit}`;
  }

  /** Show the point that starts nearest to a time. */
  point(ago) {
    const away = this.points.map((point) => Math.abs(point[0] - ago));
    this.choose(away.length ? away.indexOf(Math.min(...away)) : null);
  }

  choose(at) {
    this.chosen = at;
    if (!this.points.length) return write(this.said, "Nothing is recorded for this period. Values appear after a minute.");
    if (at !== null) {
      const [ago, low, mean, high] = this.points[at];
      const between = low === high ? "" : ` (${this.text(low)} to ${this.text(high)})`;
      return write(this.said, `${this.time(ago)}: ${this.text(mean)}${between}`);
    }
    const [low, high] = range(this.points);
    const mean = this.points.reduce((sum, point) => sum + point[2], 0) / this.points.length;
    write(this.said, low === high ? `Always ${this.text(low)}` : `Lowest ${this.text(low)}, highest ${this.text(high)}, mean ${this.text(mean)}`);
  }
}
