// The rules of the device that serves this page, from its report. Hidden if it has none.

import { count, fillTable, prose, sign, write } from "./dom.js";
import { Polled } from "./polled.js";

const EVERY_MS = 2000;

export class Rules extends Polled {
  constructor(section) {
    super(section, "value", EVERY_MS);
  }

  question() {
    return { topic: "local/flockmq/status", whole: true };
  }

  draw(report) {
    const rules = Object.entries(JSON.parse(report?.text ?? "{}").rules ?? {});
    this.section.hidden = !rules.length;
    write(this.about, `${count(rules.length, "rule")} of this device`);
    fillTable(this.section, rules.map(([name, { when, acts, values, on, problem }]) => [
      [on ? sign("bad", "on") : problem ? sign("note", "has a problem") : sign("up", "off"), name],
      prose(when),
      on ? `on for ${on} of ${count(values, "value")}` : `off; watches ${count(values, "value")}`,
      prose(problem || (acts ? "this device acts" : "another device acts, or this one has just started")),
    ]));
  }
}
