// Base classes of panels that poll the device for their content while the page is visible.

import { renewed } from "./ages.js";
import { whole, write, writeProse } from "./dom.js";
import { ask } from "./feed.js";

const ROWS_MAX = 1000;
const TYPING_MS = 200;
const PAUSE = 5; // a search's polling pause, as a multiple of the device's last response time
const PAUSE_MS_MAX = 5000; // one slow answer must not halt the panel

export class Polled {
  /** `asked` is the API path to poll every `everyMs`. The subclass's `draw(answer, askedAt, question)` shows the answer. */
  constructor(section, asked, everyMs) {
    this.section = section;
    this.about = section.querySelector(".about");
    this.asked = asked;
    this.everyMs = everyMs;
    this.isPaused = true;
    this.isNeeded = true;
    document.addEventListener("visibilitychange", () => this.refresh());
  }

  pollOnlyInView() {
    this.isNeeded = false;
    new IntersectionObserver((changes) => {
      this.isNeeded = changes.at(-1).isIntersecting;
      this.refresh();
    }).observe(this.section);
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

  async refresh(isNeeded = this.isNeeded) {
    clearTimeout(this.timer);
    if (document.hidden || this.isPaused || !isNeeded) return;
    const [question, askedAt] = [this.question(), Date.now()];
    try {
      const answer = await ask(this.asked, question);
      renewed(this.section, askedAt, this.everyMs);
      await this.draw(answer, askedAt, question);
    } catch (error) {
      writeProse(this.about, error.message);
    }
    this.refreshIn(this.pauseAfter(Date.now() - askedAt));
  }

  refreshIn(ms) {
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.refresh(), ms);
  }

  pauseAfter() {
    return this.everyMs;
  }
}

/** A panel with a search field, which shows `firstRows` rows until the user asks for more. */
export class Searchable extends Polled {
  constructor(section, asked, everyMs, firstRows) {
    super(section, asked, everyMs);
    this.rows = this.firstRows = firstRows;
    this.search = section.querySelector("input");
    this.search.addEventListener("input", () => this.restart(TYPING_MS));
    this.pollOnlyInView();
  }

  restart(afterMs = 0) {
    this.rows = this.firstRows;
    this.refreshIn(afterMs);
  }

  offerMore(button, more) {
    button.disabled = this.rows >= ROWS_MAX;
    write(button, `${whole(more)} more${button.disabled ? "; search for them above" : ""}`);
  }

  showMore(factor) {
    this.rows = Math.min(ROWS_MAX, this.rows * factor);
    this.refresh();
  }

  pauseAfter(tookMs) {
    return Math.max(this.everyMs, Math.min(tookMs * PAUSE, PAUSE_MS_MAX));
  }
}
