// The inputs of the model on the device that serves this page. The device lists them only while this panel is in view.

import { writeAge } from "./ages.js";
import { fill, h, prose, value, write } from "./dom.js";
import { Polled } from "./polled.js";

const EVERY_MS = 1000;

export class Inputs extends Polled {
  constructor(section) {
    super(section, "value", EVERY_MS);
    this.list = section.querySelector("div");
    this.pollOnlyInView();
  }

  question() {
    return { topic: "local/flockmq/inputs", whole: true };
  }

  update(fleet) {
    this.fleet = fleet;
    this.device = fleet.reader.device;
    this.section.hidden = !fleet.devices().some(({ name, models, decision }) => name === this.device && (models.length || decision != null));
  }

  draw(message, askedAt) {
    if (!message) return write(this.about, `waiting for the model on ${this.device} to run`);
    const { model, version, inputs = {}, problem } = JSON.parse(message.text);
    const when = h("span");
    writeAge(when, askedAt - message.age);
    this.about.replaceChildren(`${[model, version].filter(Boolean).join(" ")} on ${this.device}, `, when);
    const why = this.fleet.agentFailures(this.device)[0] ?? problem; // the problem would blame the settings for the missing readings
    const tables = Object.entries(inputs).map(table);
    fill(this.list, problem && h("p", {}, tables.length ? "No result: " : "The model cannot run: ", ...prose(why)), ...tables);
  }
}

function table([name, { shape, columns, rows = [] }]) {
  const line = (tag, cells) => h("tr", {}, ...cells.map((cell) => h(tag, { text: typeof cell === "number" ? value(Number(cell.toPrecision(6))) : cell ?? "NaN" })));
  const caption = h("caption", {}, h("b", { text: name }), ` ${shape.join(" × ")}`);
  return h("table", {}, caption, columns && h("thead", {}, line("th", columns)), h("tbody", {}, ...rows.map((row) => line("td", row))));
}
