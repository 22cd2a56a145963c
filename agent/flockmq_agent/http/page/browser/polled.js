// Base class of panels that poll the device for their content while the page is visible.

import { renewed } from "./ages.js";
import { writeProse } from "./dom.js";
import { ask } from "./feed.js";

export class Polled {
  /** `asked` is the API path to poll every `everyMs`. The subclass's `draw(answer, askedAt)` shows the answer. */
  constructor(section, asked, everyMs) {
    this.section = section;
    this.about = section.querySelector(".about");
    this.asked = asked;
    this.everyMs = everyMs;
    this.isPaused = true;
    document.addEventListener("visibilitychange", () => this.refresh());
  }

  /** Return the body of the request. */
  question() {
    return {};
  }

  /** Suspend polling until the live feed is open again. */
  pause(isPaused) {
    if (this.isPaused === isPaused) return null;
    this.isPaused = isPaused;
    return this.refresh();
  }

  async refresh() {
    clearTimeout(this.timer);
    if (document.hidden || this.isPaused) return;
    try {
      const askedAt = Date.now();
      const answer = await ask(this.asked, this.question());
      renewed(this.section, askedAt, this.everyMs);
      await this.draw(answer, askedAt);
    } catch (error) {
      writeProse(this.about, error.message);
    }
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.refresh(), this.everyMs);
  }
}
