// Panel of camera images: the newest of each camera, and the best of each object that this device's cameras have seen.

import { count, h, moment, show, write } from "./dom.js";
import { Polled } from "./polled.js";

const EVERY_MS = 10_000; // the interval at which cameras of other devices send an image

export class Pictures extends Polled {
  constructor(section) {
    super(section, "pictures", EVERY_MS);
    [this.cameras, this.kept] = section.querySelectorAll("ul");
  }

  draw({ cameras, kept }) {
    this.section.hidden = !cameras.length && !kept.length;
    write(this.about, `${count(cameras.length, "camera")}${kept.length ? `, the newest ${count(kept.length, "object")}` : ""}`);
    show(this.cameras, cameras, ({ device, sensor }) => `${device}/${sensor}`, ({ device, sensor }) => frame(`${sensor} of ${device}`), (item, { device, sensor, age }) => {
      const taken = Math.floor((Date.now() - age) / EVERY_MS);
      if (item.taken === taken) return;
      item.taken = taken;
      const address = `pictures/${device}/${sensor}`;
      item.firstChild.href = address;
      item.querySelector("img").src = `${address}?${taken}`; // a new query string bypasses the browser's cache
    });
    show(this.kept, kept, ({ name }) => name, ({ name, kind, sensor, at_ms: at }) => {
      const item = frame(`${kind} at ${sensor}, ${moment(at)}`);
      item.firstChild.href = item.querySelector("img").src = `pictures/${name}`;
      return item;
    });
  }
}

/** Return an image with a caption, which opens in a new tab. */
const frame = (words) => h("li", {}, h("a", { target: "_blank", rel: "noopener" }, h("img", { alt: "", loading: "lazy" }), h("span", { text: words })));
