// The fleet's counters, sets and tables. Hidden until there is one.

import { count, h, show, whole, write, writeAll } from "./dom.js";
import { textOf } from "./readings.js";

export class SharedState {
  constructor(section) {
    this.section = section;
    this.about = section.querySelector(".about");
    this.list = section.querySelector("ul");
  }

  update({ counts, sets, tables, more }) {
    const items = [
      ...[...counts].sort().map(([name, total]) => [`count/${name}`, name, textOf(total), name === "obstacles" ? "appearances so far" : ""]),
      ...[...sets].sort().map(([name, [size, first]]) => [`set/${name}`, name, count(size, "element"), listed(first, size)]),
      ...[...tables].sort().map(([name, [size, first]]) => [`table/${name}`, name, count(size, "record"), listed(first, size)]),
    ];
    const left = more.counts + more.sets + more.tables;
    this.section.hidden = !items.length;
    write(this.about, `merged from all devices${left ? `; ${whole(left)} more are left out` : ""}`);
    show(this.list, items, ([key]) => key, () => h("li", {}, h("span"), h("b"), h("small")), (item, [, ...texts]) => writeAll(item.children, texts));
  }
}

const listed = (first, size) => [...first, ...(size > first.length ? [`${whole(size - first.length)} more`] : [])].join(" · ");
