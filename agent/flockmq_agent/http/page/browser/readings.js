// Table of the readings of all devices, one row per value. Searches run on the device, so any fleet size works.

import { renewed, writeAge } from "./ages.js";
import { byName, count, h, show, value, whole, write } from "./dom.js";
import { ask } from "./feed.js";
import { CHARTS, small } from "./history.js";

const ROWS = 50;
const ROWS_MAX = 1000;
const EVERY_MS = 1000;
const PAUSE = 5; // polling pause, as a multiple of the device's last response time
const PAUSE_MS_MAX = 5000; // one slow answer must not halt the panel
const CHARTS_MS = 60_000; // a new point comes each minute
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

export class Readings {
  /** `onOpen(path)` shows the details of a value; `chosen` holds the pinned values. */
  constructor(section, onOpen, chosen) {
    this.section = section;
    this.about = section.querySelector(".about");
    this.body = section.querySelector("tbody");
    this.search = section.querySelector("input");
    [this.device, this.only] = section.querySelectorAll("select");
    this.more = section.querySelector(".more");
    this.onOpen = onOpen;
    this.chosen = chosen;
    this.known = new Map(); // see `dated`
    this.rows = ROWS;
    this.records = false;
    this.isPaused = true;
    this.isSeen = false;
    this.charted = ["", 0]; // which rows have charts, and since when
    this.search.addEventListener("input", () => this.restart(200));
    for (const select of [this.device, this.only]) select.addEventListener("change", () => this.restart());
    this.more.addEventListener("click", () => {
      this.rows = Math.min(ROWS_MAX, this.rows * 4);
      this.refresh();
    });
    document.addEventListener("visibilitychange", () => this.refresh());
    new IntersectionObserver(([entry]) => {
      this.isSeen = entry.isIntersecting;
      if (this.isSeen) this.refresh();
    }).observe(section);
  }

  /** Suspend polling until the live feed is open again. */
  pause(isPaused) {
    this.isPaused = isPaused;
    return this.ask();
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

  restart(after = 0) {
    this.rows = ROWS;
    this.refresh(after);
  }

  refresh(after = 0) {
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.ask(), after);
  }

  async ask() {
    const isNeeded = this.isSeen || !this.known.size; // load the first rows before the user scrolls to them
    if (!isNeeded || document.hidden || this.isPaused) return; // refresh() is called when this changes
    const askedAt = Date.now();
    const question = { find: this.search.value.trim(), device: this.device.value, only: this.only.value, rows: this.rows };
    try {
      this.draw(await ask("readings", question), question, askedAt);
      renewed(this.section, askedAt, EVERY_MS);
      await this.chart();
    } catch (error) {
      write(this.about, error.message);
    }
    this.refresh(Math.max(EVERY_MS, Math.min((Date.now() - askedAt) * PAUSE, PAUSE_MS_MAX)));
  }

  draw({ rows, units, more, devices }, { find, device, only }, askedAt) {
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
    this.more.disabled = this.rows >= ROWS_MAX;
    write(this.more, `${whole(more)} more${this.more.disabled ? "; search for them above" : ""}`);
    this.section.querySelector("table").hidden = !rows.length;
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
    const chosen = this.device.value;
    const all = [...new Set([...devices, ...(chosen ? [chosen] : [])])].sort(byName);
    show(this.device, ["", ...all], (name) => name || "\0all", (name) => h("option", { value: name, text: name || "All devices" }));
  }

  /** Draw the last day of each value that has a row. */
  async chart() {
    this.section.classList.toggle("records", this.records);
    const paths = [...this.known].filter(([, [now]]) => typeof now !== "string").map(([path]) => path).slice(0, CHARTS_MAX);
    const [drawn, at] = this.charted;
    if (!this.records || !paths.length || (drawn === String(paths) && Date.now() - at < CHARTS_MS)) return;
    this.charted = [String(paths), Date.now()];
    const found = await ask("history", { paths, ...CHARTS });
    for (const path of paths) {
      const cell = this.body.known.get(path)?.cells[3];
      if (cell) cell.replaceChildren(small(found[path] ?? [], CHARTS.minutes));
    }
  }
}
