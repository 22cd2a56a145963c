// The fleet's counters, sets and tables. Hidden until there is one.

import { byName, count, fill, h, leftOut, listed, write } from "./dom.js";
import { textOf } from "./readings.js";

const ENTRIES = { set: "element", table: "record" }; // every other kind is shown as one value

export class SharedState {
  constructor(section) {
    this.section = section;
    this.about = section.querySelector(".about");
    this.list = section.querySelector("ul");
  }

  update({ shared, more }) {
    const items = [...shared].sort(([a], [b]) => byName(a, b)).map(([key, record]) => {
      const [kind, name] = key.split(/\/(.*)/s);
      if (kind in ENTRIES) return item(name, count(record[0], ENTRIES[kind]), listed(record[1], record[0], " · "));
      return item(name, textOf(record), key === "count/obstacles" ? "appearances so far" : "");
    });
    this.section.hidden = !items.length;
    write(this.about, `merged from all devices${leftOut(more.shared)}`);
    fill(this.list, ...items);
  }
}

const item = (name, value, note) => h("li", {}, h("span", { text: name }), h("b", { text: value }), h("small", { text: note }));
