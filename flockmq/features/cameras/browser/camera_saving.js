// Saves a camera's geometry, and says whether a setting or device.toml is in force.

import { once } from "../../http/page/browser/actions.js";
import { h, write } from "../../http/page/browser/dom.js";
import { save } from "../../http/page/browser/saving.js";

export class CameraSaving {
  constructor(element, fleet) {
    this.fleet = fleet;
    const button = (text, values, props) => h("button", { text, ...props, onclick: once(() => save({ ...this.camera, values: values() }, this.result)) });
    this.save = button("Save", () => this.changes, { class: "main" });
    this.revert = button("Use device.toml", () => null, { title: "Remove the camera's setting" });
    this.accept = button("The floor points still fit", () => ({ view_checked: new Date().toISOString() }));
    [this.source, this.fault, this.result] = [h("p"), h("p", { class: "bad" }), h("output")];
    this.buttons = h("div", { class: "buttons" }, this.save, this.revert, this.accept);
    element.append(this.fault, this.source, this.buttons, this.result);
  }

  open({ device, sensor }) {
    this.camera = { device, sensor };
    this.result.textContent = "";
    this.show(null);
  }

  /** Show what the camera itself says with a frame. */
  show(seen) {
    const keys = seen?.overridden;
    const masks = keys?.includes("masks") ? ", whose masks always stay" : "";
    write(this.source, !seen ? "" : keys?.length ? `Active: the saved ${keys.join(", ")}; otherwise ${seen.config_files}${masks}.` : `Active: ${seen.config_files}.`);
    if (seen) write(this.revert, `Use ${seen.config_files}`);
    write(this.fault, seen?.fault ? `The camera is ${seen.fault}.` : "");
    this.buttons.hidden = !(keys && this.fleet.reader.acts);
    this.revert.disabled = !keys?.length;
    this.accept.hidden = !/turned|partly|dazzled/.test(seen?.fault);
  }

  /** Offer to save the keys in which the geometry `drawn` differs from `running`. Without arguments, offer nothing. */
  offer(drawn = {}, running = {}) {
    const changed = Object.entries(drawn).filter(([key, value]) => JSON.stringify(value) !== JSON.stringify(running[key]));
    this.changes = Object.fromEntries(changed);
    this.save.disabled = !changed.length;
  }
}
