// The fleet's counters, sets and tables. Hidden until there is one.

import { byName, count, h, show, whole, write, writeAll } from "./dom.js";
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
      if (kind in ENTRIES) return [key, name, count(record[0], ENTRIES[kind]), listed(...record)];
      return [key, name, textOf(record), key === "count/obstacles" ? "appearances so far" : ""];
    });
    const left = more.shared;
    this.section.hidden = !items.length;
    write(this.about, `merged from all devices${left ? `; ${whole(left)} more are not shown` : ""}`);
    show(this.list, items, ([key]) => key, () => h("li", {}, h("span"), h("b"), h("small")), (item, [, ...texts]) => writeAll(item.children, texts));
  }
}

const listed = (size, first) => [...first, ...(size > first.length ? [`${whole(size - first.length)} more`] : [])].join(" · ");
