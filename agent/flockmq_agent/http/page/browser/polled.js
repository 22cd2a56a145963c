// A panel whose content the page asks for again and again, as long as somebody can see it.

import { write } from "./dom.js";
import { ask } from "./feed.js";

export class Polled {
  /** `asked` is what the device is asked every `everyMs`; `draw(answer)` of the panel shows the answer. */
  constructor(section, asked, everyMs) {
    this.section = section;
    this.about = section.querySelector(".about");
    this.asked = asked;
    this.everyMs = everyMs;
    this.isPaused = true;
    document.addEventListener("visibilitychange", () => this.refresh());
  }

  /** What the device needs to know to answer. */
  question() {
    return {};
  }

  /** Ask the device nothing until the live feed is open again. */
  pause(isPaused) {
    if (this.isPaused === isPaused) return null;
    this.isPaused = isPaused;
    return this.refresh();
  }

  async refresh() {
    clearTimeout(this.timer);
    if (document.hidden || this.isPaused) return;
    try {
      await this.draw(await ask(this.asked, this.question()));
    } catch (error) {
      write(this.about, error.message);
    }
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.refresh(), this.everyMs);
  }
}
