// Table of the readings of all devices, one row per value. Searches run on the device, so any fleet size works.

import { writeAge } from "./ages.js";
import { count, h, show, showOptions, value, write } from "./dom.js";
import { SmallCharts } from "./history.js";
import { Searchable } from "./polled.js";

const ROWS = 50;
const EVERY_MS = 1000;
const CHARTS_MAX = 200; // maximum number of values in one history query
const QUIET_MS = 60_000;
const DEGREES = /(?<![a-z])(lat|lon|lng|long)(?![a-z])|(lat|long)itude/i; // six decimals are 10 cm

/** Return the display name of a value, and its device. */
export function nameOf(path) {
  const [kind, device, name, ...field] = path.split("/");
  if (kind === "count") return [`${device}, total`, "all"];
  let shown = field.join("/"); // a field such as l/min may have slashes
  if (kind === "inference") shown = shown.replace(/^outputs\./, "").replace(/\.0(?=\.|$)/g, ""); // drop the indices of single-item arrays
  return [shown === name ? name : `${name ?? ""} ${shown}`.trim(), device];
}

/** Return `[value, time, unit]` by path. The time is that of the browser's clock, or null if it is unknown. */
export const dated = (rows, units, askedAt) => new Map(rows.map(([path, now, age]) => [path, [now, age == null ? null : askedAt - age, units[path]]]));

/** Format a value. null means that it has only a history, and was not received since the device started. */
export const textOf = (now, unit = "") => (typeof now === "number" ? `${value(now)}${unit && ` ${unit}`}` : String(now ?? "–"));

/** Format a value briefly. Up to three decimals are the publisher's choice, and stay. */
export function glanceOf(path, now, unit = "") {
  if (typeof now !== "number" || Number(now.toFixed(3)) === now) return textOf(now, unit);
  const size = unit === "m" ? 1 : Math.abs(now); // lengths have centimetres
  if (size < 1e-6) return `${now.toExponential(2)} ${unit}`.trim();
  return textOf(Number(DEGREES.test(path.split("/").at(-1)) ? now.toFixed(6) : size < 1 ? now.toPrecision(3) : now.toFixed(2)), unit);
}

export class Readings extends Searchable {
  /** `onOpen(path)` shows the details of a value; `chosen` holds the pinned values. */
  constructor(section, onOpen, chosen) {
    super(section, "readings", EVERY_MS, ROWS);
    this.body = section.querySelector("tbody");
    [this.device, this.only] = section.querySelectorAll("select");
    this.more = section.querySelector(".more");
    this.onOpen = onOpen;
    this.chosen = chosen;
    this.known = new Map(); // see `dated`
    this.records = false;
    this.charts = new SmallCharts((path) => this.body.known.get(path)?.cells[3]);
    for (const select of [this.device, this.only]) select.addEventListener("change", () => this.restart());
    this.more.addEventListener("click", () => this.showMore(4));
  }

  /** Show the readings of one device. */
  filter(device) {
    this.offer([device]);
    this.search.value = "";
    this.device.value = device;
    this.only.value = "";
    this.restart();
    this.section.scrollIntoView();
    this.section.focus({ preventScroll: true });
  }

  question() {
    return { find: this.search.value.trim(), device: this.device.value, only: this.only.value, rows: this.rows };
  }

  refresh() {
    return super.refresh(this.isNeeded || !this.known.size); // load the first rows before the user scrolls to them
  }

  async draw({ rows, units, more, devices }, askedAt, { find, device, only }) {
    this.offer(devices);
    this.known = dated(rows, units, askedAt);
    const total = rows.length + more;
    const isFiltered = find || device || only;
    write(this.about, total ? `${count(total, "value")}${isFiltered ? " found" : ` from ${count(devices.length, "device")}`}` : isFiltered ? "no value matches" : "no readings yet");
    show(this.body, rows, ([path]) => path, ([path]) => this.make(path), (row, [path, now, age]) => {
      row.querySelector(".star").setAttribute("aria-pressed", this.chosen.has(path));
      write(row.cells[2], glanceOf(path, now, units[path]));
      writeAge(row.cells[4], this.known.get(path)[1], now === null ? "not yet" : "");
      row.cells[4].title = now === null ? "Not since this device started" : "";
      row.classList.toggle("quiet", now === null || age > QUIET_MS);
    });
    this.more.hidden = !more;
    this.offerMore(this.more, more);
    this.section.querySelector("table").hidden = !rows.length;
    this.section.classList.toggle("records", this.records);
    if (this.records) await this.charts.draw(rows.filter(([, now]) => typeof now !== "string").map(([path]) => path).slice(0, CHARTS_MAX));
  }

  make(path) {
    const [name, device] = nameOf(path);
    const choose = h("button", { class: "plain", text: name, onclick: () => this.onOpen(path) });
    const star = h("button", { class: "star", text: "★", "aria-label": `Show ${name} of ${device} first`, title: "Pin it to the top of the dashboard", onclick: () => {
      this.chosen.toggle(path);
      star.setAttribute("aria-pressed", this.chosen.has(path));
    } });
    return h("tr", {}, h("th", { scope: "row" }, star, choose, h("small", { text: device })), h("td", { text: device }), h("td", { class: "number" }), h("td", { class: "chart" }), h("td", { class: "number" }));
  }

  /** Fill the device filter, and keep its selection. */
  offer(devices) {
    showOptions(this.device, ["", this.device.value, ...devices], (name) => name || "All devices");
  }
}
