// Panel of the labels that users have taught this device's model. Hidden unless device.toml has [learn].

import { once, report } from "../../http/page/browser/actions.js";
import { count, h, names, show, write, writeProse } from "../../http/page/browser/dom.js";
import { order } from "../../http/page/browser/feed.js";
import { optionalPanels } from "../../http/page/browser/optional.js";
import { Polled } from "../../http/page/browser/polled.js";

const EVERY_MS = 2_000; // soon enough to see a new label recognised

class Labels extends Polled {
  constructor(section) {
    super(section, "labels", EVERY_MS);
    this.form = section.querySelector("form");
    this.input = section.querySelector("input");
    this.result = section.querySelector("output");
    this.list = section.querySelector("ul");
    this.form.addEventListener("submit", once(() => this.teach({ label: this.input.value })));
  }

  /** Show the controls that the user may use. */
  enter({ learns, acts, other }) {
    this.section.hidden = !learns || Boolean(other);
    this.acts = acts;
    this.form.hidden = !acts;
  }

  pause(isPaused) {
    return super.pause(isPaused || this.section.hidden);
  }

  async teach(request) {
    await report(this.result, "…", async () => {
      const { label, examples, moved_from: earlier } = await order("teach", request);
      const moved = earlier ? `, which no longer count as ${earlier}` : "";
      const learnt = `${label}: learnt from ${count(examples, "example")}${moved}`;
      if (!request.forget) this.input.value = "";
      return request.forget ? `${label} is forgotten` : learnt;
    });
    this.refresh();
  }

  draw({ now, problem, labels }) {
    writeProse(this.about, now ? `now: ${now}` : problem || "");
    show(this.list, labels, ({ label }) => label, ({ label }) => this.make(label), (item, { examples, tested, recognised, devices, maker }) => {
      const others = [...(maker ? ["the model's maker"] : []), ...devices];
      const words = [examples && count(examples, "example"), tested && `${recognised} of ${tested} recognised`, others.length && `taught by ${names(others)}`];
      write(item.children[1], words.filter(Boolean).join(", "));
      item.children[2].hidden = !this.acts || !examples;
    });
  }

  make(label) {
    const forget = h("button", { class: "small", text: "Forget", "aria-label": `Forget ${label}`, onclick: once(() => confirm(`Forget ${label}? This deletes its examples.`) && this.teach({ label, forget: true })) });
    return h("li", {}, h("b", { text: label }), h("span"), forget);
  }
}

optionalPanels.push(({ at }) => new Labels(at("labels")));
