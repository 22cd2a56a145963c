// Panel of camera images: each camera, and the best image of each object that this device's cameras have seen.

import { writeAge } from "../../http/page/browser/ages.js";
import { count, h, moment, show, write } from "../../http/page/browser/dom.js";
import { optionalPanels } from "../../http/page/browser/optional.js";
import { Polled } from "../../http/page/browser/polled.js";
import { CameraDialog } from "./camera.js";
import { CameraView } from "./view.js";

const EVERY_MS = 10_000; // the interval at which cameras of other devices send an image
const TILE_MS = 500; // the interval between the frames of this device's cameras

class Pictures extends Polled {
  /** `openCamera(camera)` shows one camera in its dialog. */
  constructor(section, openCamera) {
    super(section, "pictures", EVERY_MS);
    [this.cameras, this.kept] = section.querySelectorAll("ul");
    this.openCamera = openCamera;
    this.onScreen = new IntersectionObserver((tiles) => {
      for (const { target, isIntersecting } of tiles) target.view.watch(isIntersecting);
    });
  }

  enter({ other }) {
    this.isElsewhere = Boolean(other);
  }

  pause(isPaused) {
    return super.pause(isPaused || this.isElsewhere);
  }

  draw({ cameras, kept }, askedAt) {
    this.section.hidden = !cameras.length && !kept.length;
    write(this.about, `${count(cameras.length, "camera")}${kept.length ? `, the newest ${count(kept.length, "object")}` : ""}`);
    show(this.cameras, cameras, ({ device, sensor }) => `${device}/${sensor}`, (camera) => this.tile(camera), (item, { device, sensor, age, own }) => {
      writeAge(item.querySelector("small"), own || age == null ? null : askedAt - age);
      const taken = Math.floor((Date.now() - age) / EVERY_MS);
      if (own || item.taken === taken) return;
      item.taken = taken;
      item.querySelector("img").src = `pictures/${device}/${sensor}?${taken}`; // a new query string bypasses the browser's cache
    });
    show(this.kept, kept, ({ name }) => name, ({ name, kind, sensor, at_ms: at }) => {
      const address = `pictures/${name}`;
      return h("li", {}, h("a", { href: address, target: "_blank", rel: "noopener" }, h("img", { src: address, alt: "", loading: "lazy" }), h("span", { text: `${kind} at ${sensor}, ${moment(at)}` })));
    });
  }

  /** Return a camera's tile. Only this device's cameras are live in it, so that an open page does not load the mesh. */
  tile(camera) {
    const view = camera.own && new CameraView(camera, TILE_MS, true);
    const item = h("li", {}, h("button", { onclick: () => this.openCamera(camera) },
      h("div", { class: "stage" }, view ? view.element : h("img", { alt: "" })), h("b", { text: `${camera.sensor} of ${camera.device}` }), h("small", { class: "soft" }), h("span", { text: "Watch and draw" })));
    item.view = view;
    if (view) this.onScreen.observe(item);
    return item;
  }
}

optionalPanels.push(({ at, fleet }) => {
  const dialog = new CameraDialog(at("camera"), fleet);
  return new Pictures(at("pictures"), (camera) => dialog.open(camera));
});
