// Panel of delivery backlogs on the serving device: consumers with waiting messages, and consumers that have lost some.

import { bytes, count, fillTable, moment, write } from "./dom.js";
import { Polled } from "./polled.js";

const EVERY_MS = 5000;

export class Backlogs extends Polled {
  constructor(section) {
    super(section, "backlogs", EVERY_MS);
  }

  draw({ waiting, lost, size_bytes: size, bytes_max: most }) {
    const rows = [
      ...waiting.map((each) => [who(each), `${count(each.messages, "message")}, ${bytes(each.size_bytes)}`, "", `since ${time(each.since_ms)}`]),
      ...lost.map((each) => [who(each), "", `${each.messages ? count(each.messages, "message") : "an unknown number of messages"}, as ${each.cause}`, `${time(each.from_ms)} to ${time(each.to_ms)}`]),
    ];
    this.section.hidden = !rows.length;
    write(this.about, size ? `The delivery log has ${bytes(size)} of ${bytes(most)}.` : "");
    fillTable(this.section, rows);
  }
}

const who = ({ kind, name }) => (kind === "past" ? name || "late subscribers" : `${kind} ${name}`);
const time = (ms) => (ms ? moment(ms) : "before the start");
