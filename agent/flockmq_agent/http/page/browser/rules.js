// The rules of the device that serves this page, from its report. Hidden if it has none.

import { count, h, show, sign, write, writeAll, writeProse } from "./dom.js";
import { Polled } from "./polled.js";

const EVERY_MS = 2000;

export class Rules extends Polled {
  constructor(section) {
    super(section, "value", EVERY_MS);
    this.rows = section.querySelector("tbody");
  }

  question() {
    return { topic: "local/flockmq/status", whole: true };
  }

  draw(report) {
    const rules = Object.entries(JSON.parse(report?.text ?? "{}").rules ?? {});
    this.section.hidden = !rules.length;
    write(this.about, `${count(rules.length, "rule")} of this device`);
    const cells = () => h("tr", {}, h("th", { scope: "row" }), ...Array.from({ length: 3 }, () => h("td")));
    show(this.rows, rules, ([name]) => name, cells, (row, [name, { when, acts, values, on, problem }]) => {
      const level = on ? "bad" : problem ? "note" : "up";
      if (row.dataset.level !== level) {
        row.dataset.level = level;
        row.cells[0].replaceChildren(sign(level, { bad: "on", note: "has a problem", up: "off" }[level]), name);
      }
      const state = on ? `on for ${on} of ${count(values, "value")}` : `off; watches ${count(values, "value")}`;
      writeAll(row.cells, [when, state, problem || (acts ? "this device acts" : "another device acts, or this one has just started")], 1, writeProse);
    });
  }
}
