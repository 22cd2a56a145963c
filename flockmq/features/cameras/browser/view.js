// The live view of a camera: its newest frame, with the objects in it and the shapes that were drawn into it.

import { fill, h, svg } from "../../http/page/browser/dom.js";
import { ask } from "../../http/page/browser/feed.js";

const RETRY_MS = 2000;
const SILENT_MS = 5000; // a view without a new frame for this long says so
const LETTER = 6.7; // the width of a label's letters, in pixels
const NARROW = 600; // a narrower view labels objects only with their numbers
const ARROW = 26;

/** Return a camera's zones, lines, masks and floor points as one list of shapes, whose points are shares of the image. */
export const shapesOf = ({ zones, lines, masks, floor }) => structuredClone([
  ...Object.entries(zones).map(([name, points]) => ({ type: "zone", name, points })),
  ...Object.entries(lines).map(([name, points]) => ({ type: "line", name, points })),
  ...masks.map((points) => ({ type: "mask", points })),
  ...floor.map(([x, y, ...metres]) => ({ type: "floor", points: [[x, y]], metres })),
]);

export class CameraView {
  /** Show `camera`, a device and a sensor, asking for a frame every `everyMs`. `small` asks for smaller frames. */
  constructor(camera, everyMs, small = false) {
    this.question = { device: camera.device, sensor: camera.sensor, small };
    this.everyMs = everyMs;
    this.seen = null; // the camera's results for the frame
    this.image = h("img", { alt: "", draggable: "false" });
    this.layer = svg("svg", { "aria-hidden": "true" });
    this.note = h("p", { role: "status", text: "Waiting for the camera" });
    this.element = h("div", { class: "view" }, this.image, this.layer, this.note);
    new ResizeObserver(() => this.draw()).observe(this.element);
  }

  /** Start or stop asking for frames. The device encodes and sends none while nobody asks. */
  async watch(isWatched) {
    if (isWatched === Boolean(this.watching)) return;
    const mine = isWatched && {};
    this.watching = mine;
    this.heard = performance.now();
    while (mine && this.watching === mine) {
      let pause = this.everyMs;
      const overdue = setTimeout(() => (this.note.textContent = "Waiting for the camera"), SILENT_MS);
      try {
        if (!document.hidden && !this.isCovered) await this.next(mine);
      } catch (error) {
        this.note.textContent = error.message;
        pause = RETRY_MS;
      }
      clearTimeout(overdue);
      await new Promise((done) => setTimeout(done, pause));
    }
  }

  get isCovered() {
    return document.querySelector("#camera[open]")?.contains(this.element) === false;
  }

  async next(mine) {
    const frame = await ask("camera", { ...this.question, after: this.seen?.frame });
    if (this.watching !== mine) return;
    if (frame) {
      this.image.src = `data:image/jpeg;base64,${frame.jpeg}`;
      await this.image.decode(); // so that the boxes move with the image
      this.element.style.setProperty("--shape", this.image.naturalWidth / this.image.naturalHeight);
      [this.seen, this.heard] = [frame.view, performance.now()];
      this.onFrame?.(frame.view);
      this.draw();
    }
    const isSilent = performance.now() - this.heard > SILENT_MS;
    if (this.seen || isSilent) this.note.textContent = isSilent ? "The camera is not sending new frames." : "";
  }

  /** Return a point in pixels of the view. */
  pixels([x, y]) {
    return [x * this.width, y * this.height];
  }

  /** Draw the objects, and the camera's shapes or those of `this.editor`. */
  draw() {
    if (!this.seen) return;
    ({ clientWidth: this.width, clientHeight: this.height } = this.element);
    const shapes = this.editor?.shapes ?? shapesOf(this.seen.geometry).filter(({ type }) => type !== "floor");
    const floor = shapes.filter(({ type }) => type === "floor");
    fill(this.layer,
      svg("g", { class: "grid" }, ...(this.editor?.grid ?? []).map((points) => this.outline(points))),
      svg("g", {}, ...shapes.map((shape, at) => this.shape(shape, at, floor.indexOf(shape) + 1))),
      svg("g", {}, ...this.seen.objects.map((object) => this.object(object))),
      svg("g", {}, ...(this.editor?.handles() ?? [])));
  }

  outline(points, tag = "polyline", props = {}) {
    return svg(tag, { points: points.map((point) => this.pixels(point)).join(" "), ...props });
  }

  object({ id, kind, score, lost, box: [left, top, right, bottom] }) {
    const [cx, cy] = this.pixels([(left + right) / 2, bottom]); // the foot point, which counts for zones and lines
    const number = id.replace("seen-", "#");
    const words = this.width < NARROW ? number : `${kind} ${number} ${lost ? "lost" : `${Math.round(100 * score)}%`}`;
    return svg("g", { class: lost ? "object lost" : "object" },
      this.outline([[left, top], [right, top], [right, bottom], [left, bottom]], "polygon"), svg("circle", { cx, cy, r: 3 }), this.label(words, this.pixels([left, top])));
  }

  shape(shape, at, number) {
    const { type, name, points } = shape;
    const group = (...children) => svg("g", { class: `shape ${type}${shape === this.editor?.chosen ? " chosen" : ""}`, "data-shape": at }, ...children);
    const [x, y] = this.pixels(points[0]);
    if (type === "floor") return group(svg("circle", { cx: x, cy: y, r: 6 }), this.label(String(number), [x + 7, y - 5]));
    if (type !== "line") {
      const highest = points.reduce((a, b) => (b[1] < a[1] ? b : a));
      return group(this.outline(points, "polygon"), this.label(name ?? "mask", this.pixels(highest)));
    }
    const [endX, endY] = this.pixels(points[1]);
    const turn = (Math.atan2(endY - y, endX - x) * 180) / Math.PI;
    const crossed = this.seen.crossed[name];
    return group(this.outline(points, "polyline", { class: "grip" }), this.outline(points),
      svg("path", { d: `M0 0V${ARROW}m-6-7 6 7 6-7`, transform: `translate(${(2 * x + endX) / 3} ${(2 * y + endY) / 3}) rotate(${turn})` }),
      this.label(crossed ? `${name}: ${crossed[0]} in, ${crossed[1]} out` : name, [x, y - 6]));
  }

  /** Return a label with a coloured background above a point, moved into the view if necessary. */
  label(words, [x, y]) {
    const width = words.length * LETTER + 8;
    const at = [Math.max(0, Math.min(x, this.width - width)), Math.max(0, y - 17)];
    return svg("g", { class: "label", transform: `translate(${at})` }, svg("rect", { width, height: 17, rx: 3 }), svg("text", { x: 4, y: 12.5 }, words));
  }
}
