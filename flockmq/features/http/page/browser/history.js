// Charts of values over time: the mean as a line, and around it the range from minimum to maximum.

import { h, moment, rounded, svg, write, writeAll } from "./dom.js";
import { ask } from "./feed.js";

const SPANS = [[60, "Hour"], [1440, "Day"], [10080, "Week"], [43200, "Month"]];
const POINTS = 240;
const EVERY_MS = 60_000; // a new point comes each minute
const CHARTS = { minutes: 1440, points: 24 }; // range and resolution of the small charts

/** Return a chart of points `[minutes ago, minimum, mean, maximum]`. */
function draw(points, minutes) {
  const [width, height] = [reach(points, minutes), 100];
  const chart = svg("svg", { viewBox: `0 0 ${width} ${height}`, preserveAspectRatio: "none", role: "img", "aria-label": scale(points) || "nothing recorded yet" });
  const [low, high] = range(points);
  const y = (one) => (high > low ? 4 + 92 * (1 - (one - low) / (high - low)) : 50).toFixed(1);
  for (const found of parts(points, width)) {
    const [first] = found;
    const part = found.length > 1 ? found : [first, [first[0] - width / 100, ...first.slice(1)]]; // widen a single point, or it would be invisible
    const x = ([ago]) => (width - ago).toFixed(1);
    const line = (of) => part.map((point) => `${x(point)} ${y(of(point))}`);
    const band = [...line(([, least]) => least), ...line(([, , , most]) => most).reverse()];
    chart.append(svg("path", { class: "band", d: `M${band.join("L")}Z` }));
    const mean = line(([, , usual]) => usual);
    chart.append(svg("path", { class: "line mean", d: `M${mean.join("L")}` }));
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
      const points = found[path] ?? [];
      this.placeOf(path)?.replaceChildren(h("span", { class: "small" }, draw(points, CHARTS.minutes), h("span", { text: scale(points) })));
    }
  }
}

/** Return the ends of a chart's scale in words; empty if it has no points. */
function scale(points) {
  if (!points.length) return "";
  const [low, high] = range(points);
  return low === high ? rounded(low, 0) : `${rounded(low, high - low)} to ${rounded(high, high - low)}`;
}

/** Return how many minutes a chart covers: the requested range, or less if the values begin later. */
const reach = (points, minutes) => Math.min(minutes, Math.max(10, points[0]?.[0] ?? minutes));

/** Split the points into segments at gaps, so that no line hides a gap. */
function parts(points, minutes) {
  const gaps = points.slice(1).map(([ago], at) => points[at][0] - ago).sort((a, b) => a - b);
  const longest = Math.max(3 * (gaps[gaps.length >> 1] ?? 0), minutes / 50);
  const found = [];
  points.forEach((point, at) => {
    if (!at || points[at - 1][0] - point[0] > longest) found.push([]);
    found.at(-1).push(point);
  });
  return found;
}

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
    this.ends = [h("span"), h("span")];
    this.scale = [h("span"), h("span"), h("span")]; // beside the chart, from the top
    this.buttons = SPANS.map(([minutes, text]) => h("button", { class: "small", text, onclick: () => this.load(minutes) }));
    this.element = h("figure", {}, h("div", { class: "buttons", role: "group", "aria-label": "Time" }, ...this.buttons), h("div", { class: "scaled" }, this.chart, h("p", { class: "scale soft", "aria-hidden": "true" }, ...this.scale)), h("p", { class: "ends soft" }, ...this.ends), this.said);
    this.chart.addEventListener("pointermove", ({ offsetX }) => this.point(reach(this.points, this.minutes) * (1 - offsetX / this.chart.clientWidth)));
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
      this.points = found[this.path] ?? [];
    } catch (error) {
      write(this.said, error.message);
      return;
    }
    this.chart.replaceChildren(draw(this.points, minutes));
    const [low, high] = range(this.points);
    const marks = !this.points.length ? ["", "", ""] : low === high ? ["", this.text(low), ""] : [high, (low + high) / 2, low].map((mark) => this.text(mark));
    writeAll(this.scale, marks);
    const now = Date.now();
    write(this.ends[0], moment(now - reach(this.points, minutes) * 60_000));
    write(this.ends[1], moment(now));
    this.choose(null);
  }

  /** Return a value with its unit, rounded for this chart. */
  text(number) {
    const [low, high] = range(this.points);
    return `${rounded(number, high - low)}${this.unit}`;
  }

  /** Show the point nearest to a time. */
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
      return write(this.said, `${moment(Date.now() - ago * 60_000)}: ${this.text(mean)}${between}`);
    }
    const [low, high] = range(this.points);
    const mean = this.points.reduce((sum, point) => sum + point[2], 0) / this.points.length;
    write(this.said, low === high ? `Always ${this.text(low)}` : `Lowest ${this.text(low)}, highest ${this.text(high)}, mean ${this.text(mean)}`);
  }
}
