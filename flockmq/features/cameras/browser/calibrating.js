// The button that lets a camera calibrate itself from the fleet, and the progress of that.

import { h, write } from "../../http/page/browser/dom.js";
import { ask } from "../../http/page/browser/feed.js";

const ASK_MS = 1000;

export class Calibrating {
  /** `onProposal` gets the floor points and the delay, which are not saved yet. */
  constructor(element, onProposal) {
    [this.element, this.onProposal] = [element, onProposal];
    this.button = h("button", { onclick: () => (this.run ? this.stop() : this.follow()) });
    this.result = h("output");
    element.append(h("div", { class: "buttons" }, this.button), this.result);
  }

  open({ device, sensor }, isOperator) {
    this.camera = { device, sensor };
    this.isOperator = isOperator;
    this.element.hidden = true;
    this.stop();
  }

  /** Offer the button once a frame has said that the camera is fixed. One that moves cannot calibrate itself. */
  show({ moves }) {
    this.element.hidden = moves || !this.isOperator;
  }

  /** Stop asking; the camera then gives up by itself. */
  stop(text = "", isBad = false) {
    this.run = null;
    write(this.button, "Calibrate from the fleet");
    write(this.result, text);
    this.result.classList.toggle("bad", isBad);
  }

  async follow() {
    this.stop();
    const run = {};
    this.run = run;
    write(this.button, "Stop calibrating");
    for (let start = true; run === this.run; start = false) {
      const { text, seconds, is_over, proposal } = await ask("calibrate", { ...this.camera, start }).catch((error) => ({ text: error.message, is_over: true }));
      if (run !== this.run) return;
      if (proposal) this.onProposal(proposal);
      if (is_over) this.stop(proposal ? `Proposal: ${text}. Check the grid, then save.` : `No calibration: ${text}`, !proposal);
      else write(this.result, `${seconds} s: ${text}.`);
      await new Promise((resolve) => setTimeout(resolve, ASK_MS));
    }
  }
}
