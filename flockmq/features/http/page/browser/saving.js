// Saves a camera's geometry and a floor's zones as settings.

import { once, report } from "./actions.js";
import { h } from "./dom.js";
import { order } from "./feed.js";

const SAVE_MS = 30_000; // the device waits for its own report, and then for the acknowledgement

/** Save a change, and show the outcome in `result`. */
export function save(change, result) {
  return report(result, "Saving…", async () => {
    const { name, counter } = await order("save", change, SAVE_MS);
    return `Saved as version ${counter} of ${name}.`;
  });
}

/** Return the form that saves a zone on the floor for `device`. */
export function zoneForm(device) {
  const name = h("input", { required: true, maxlength: 32, autocomplete: "off", placeholder: "press" });
  const corners = h("input", { required: true, autocomplete: "off", placeholder: "[[0, 0], [2, 0], [2, 1.5]]" });
  const result = h("output");
  const send = (value) => name.reportValidity() && save({ device, values: { [name.value]: value } }, result);
  const onsubmit = once(() => {
    try {
      return send(JSON.parse(corners.value));
    } catch {
      return send(corners.value); // the device says how corners are written
    }
  });
  const button = (text, value) => h("button", { type: "button", text, onclick: once(() => confirm("Delete the saved corners of this zone?") && send(value)) });
  return h("form", { onsubmit }, h("label", {}, "Zone", name), h("label", {}, "Corners in metres", corners),
    h("div", { class: "buttons" }, h("button", { class: "main", text: "Save" }), button("Remove", []), button("Use device.toml", null)), result);
}
