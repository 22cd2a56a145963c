// Panel of the readings that the user has pinned. The selection is kept in the browser's local storage.

import { writeAge } from "./ages.js";
import { h, show, write } from "./dom.js";
import { SmallCharts } from "./history.js";
import { Polled } from "./polled.js";
import { dated, glanceOf, nameOf } from "./readings.js";

const EVERY_MS = 2000;
const MOST = 24; // the server's limit per query (CHOSEN_MAX)
const KEY = `flockmq readings ${new URLSearchParams(location.search).get("site") ?? ""}`;

export class Chosen extends Polled {
  constructor(section, onOpen) {
    super(section, "readings", EVERY_MS);
    this.list = section.querySelector("ul");
    this.onOpen = onOpen;
    this.known = new Map(); // see `dated`
    this.records = false;
    this.charts = new SmallCharts((path) => this.list.known.get(path)?.querySelector("i"));
    try {
      this.paths = JSON.parse(localStorage.getItem(KEY)).filter((path) => typeof path === "string").slice(-MOST);
    } catch {
      this.paths = []; // storage is unavailable, empty or malformed
    }
  }

  question() {
    return { paths: this.paths, rows: MOST };
  }

  has(path) {
    return this.paths.includes(path);
  }

  /** Pin or unpin a reading. */
  toggle(path) {
    this.paths = this.has(path) ? this.paths.filter((one) => one !== path) : [...this.paths, path].slice(-MOST);
    try {
      localStorage.setItem(KEY, JSON.stringify(this.paths));
    } catch {
      // without storage, the selection lasts until the page is closed
    }
    this.refresh();
  }

  refresh() {
    this.section.hidden = !this.paths.length;
    return super.refresh(!this.section.hidden);
  }

  async draw({ rows, units }, askedAt) {
    write(this.about, ""); // clear an earlier error
    this.known = dated(rows, units, askedAt);
    show(this.list, this.paths, (path) => path, (path) => this.make(path), (item, path) => {
      const [now, at, unit] = this.known.get(path) ?? [];
      write(item.querySelector("b"), glanceOf(path, now, unit));
      writeAge(item.querySelector("small"), at, now == null ? "not seen yet" : "");
    });
    if (this.records) await this.charts.draw(this.paths);
  }

  make(path) {
    const [name, device] = nameOf(path);
    const open = h("button", { class: "plain", text: name, onclick: () => this.onOpen(path) });
    return h("li", {}, h("p", {}, open, h("span", { class: "soft", text: device })), h("b"), h("small"), h("i"));
  }
}
