// Draws and changes zones, lines, masks and floor points in a camera's view, with a mouse, a finger or keys.

import { svg } from "../../http/page/browser/dom.js";
import { shapesOf } from "./view.js";

const NEAR = 10; // pixels within which a click hits a point, or snaps to the image's edge
const UNDO_MAX = 100;
const POINTS_MIN = { zone: 3, mask: 3, line: 2, floor: 1 };
const STEPS = { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] };

const share = (number) => Math.round(1000 * Math.min(Math.max(number, 0), 1)) / 1000;

export class Editor {
  /** `onChange(made)` is called after each change, with the shape that has just been completed, if any. */
  constructor(view, onChange) {
    this.view = view;
    this.onChange = onChange;
    this.shapes = [];
    this.grid = [];
    this.history = [];
    this.tool = null; // the type of shape that clicks draw
    this.draft = []; // the points of the unfinished shape
    this.chosen = null;
    this.point = null; // the index of the chosen point of the chosen shape
    view.editor = this;
    const { element } = view;
    element.tabIndex = 0;
    element.addEventListener("pointerdown", (event) => event.button === 0 && view.seen && this.press(event));
    element.addEventListener("pointermove", (event) => this.move(event));
    element.addEventListener("lostpointercapture", () => this.release());
    element.addEventListener("dblclick", () => this.point != null && this.chosen.points.length > POINTS_MIN[this.chosen.type] && this.remove());
  }

  /** Begin again with a camera's geometry. */
  load(geometry) {
    if (this.shapes.length) this.remember();
    this.shapes = shapesOf(geometry);
    this.choose(null);
  }

  use(tool) {
    [this.tool, this.draft, this.chosen, this.point] = [tool, [], null, null];
    this.changed();
  }

  choose(shape, point = null) {
    [this.tool, this.draft, this.chosen, this.point] = [this.tool === "floor" && shape?.type === "floor" ? "floor" : null, [], shape, point];
    this.changed();
  }

  /** Save the shapes for `undo`. Call this before they change. */
  remember() {
    this.history = [...this.history.slice(1 - UNDO_MAX), structuredClone(this.shapes)];
  }

  undo() {
    if (this.draft.pop()) return this.changed();
    this.shapes = this.history.pop() ?? this.shapes;
    return this.choose(null);
  }

  /** Remove a point of a shape, or the whole shape if too few points would remain. */
  remove(shape = this.chosen, point = this.point) {
    this.remember();
    const stays = point != null && shape.points.length > POINTS_MIN[shape.type];
    if (stays) shape.points.splice(point, 1);
    else this.shapes.splice(this.shapes.indexOf(shape), 1);
    this.choose(stays ? shape : null);
  }

  /** Swap a line's in and out. */
  reverse(line) {
    this.remember();
    line.points.reverse();
    this.choose(line);
  }

  changed(made) {
    this.view.element.classList.toggle("aiming", Boolean(this.tool));
    this.view.draw();
    this.onChange(made);
  }

  /** Return where an event happened, as shares of the image. */
  place({ clientX, clientY }) {
    const { left, top, width, height } = this.view.element.getBoundingClientRect();
    const snap = (pixels, side) => (pixels < NEAR ? 0 : pixels > side - NEAR ? 1 : share(pixels / side));
    return [snap(clientX - left, width), snap(clientY - top, height)];
  }

  isNear(a, b) {
    return Math.hypot(...this.view.pixels([a[0] - b[0], a[1] - b[1]])) < NEAR;
  }

  press(event) {
    event.preventDefault(); // the focus must be able to move on to a new shape's field
    this.view.element.focus({ preventScroll: true });
    const place = this.place(event);
    const { shape: at, point, side } = event.target.closest("[data-shape]")?.dataset ?? {};
    const shape = this.shapes[at] ?? null;
    if (this.tool && !(this.tool === "floor" && shape?.type === "floor")) return this.add(place);
    if (shape) {
      this.dragged = { from: place, points: structuredClone(shape.points), isNew: side == null };
      this.view.element.setPointerCapture(event.pointerId);
    }
    if (side == null) return this.choose(shape, point == null ? null : Number(point));
    this.remember();
    shape.points.splice(Number(side) + 1, 0, place);
    return this.choose(shape, Number(side) + 1);
  }

  move(event) {
    this.pointer = this.place(event);
    const { dragged, chosen } = this;
    if (dragged && chosen) {
      if (dragged.isNew) {
        if (this.isNear(dragged.from, this.pointer)) return; // a click with an unsteady hand moves nothing
        this.remember();
        dragged.isNew = false;
      }
      if (this.point != null) chosen.points[this.point] = this.pointer;
      else chosen.points = shifted(dragged.points, this.pointer.map((now, axis) => now - dragged.from[axis]));
    }
    if (dragged || this.draft.length) this.view.draw();
  }

  release() {
    this.dragged = null;
    this.changed();
  }

  /** Add a point to the unfinished shape. A click on its first or last point ends a polygon. */
  add(place) {
    const { draft, tool } = this;
    if (draft.length && (this.isNear(place, draft[0]) || this.isNear(place, draft.at(-1)))) return this.finish();
    draft.push(place);
    return tool === "line" || tool === "floor" ? this.finish() : this.changed();
  }

  finish() {
    const { tool: type, draft: points } = this;
    if (points.length < POINTS_MIN[type]) return this.changed();
    let number = 1;
    while (this.shapes.some(({ name }) => name === `${type}-${number}`)) number++;
    const shape = { type, points, ...{ floor: { metres: [null, null] }, mask: {} }[type] ?? { name: `${type}-${number}` } };
    this.remember();
    this.shapes.push(shape);
    this.choose(shape);
    return this.changed(shape);
  }

  /** Handle a key outside of text fields. Return whether the editor used the key. */
  key({ key, ctrlKey, metaKey, shiftKey, target }) {
    const { chosen, point } = this;
    const isDelete = key === "Delete" || key === "Backspace";
    if ((key === "z" && (ctrlKey || metaKey)) || (isDelete && this.draft.length)) this.undo();
    else if (key === "Enter" && this.draft.length && target === this.view.element) this.finish();
    else if (key === "Escape" && (this.tool || chosen)) this.use(null);
    else if (isDelete && chosen) this.remove();
    else if (key in STEPS && chosen) {
      const step = STEPS[key].map((each) => each * (shiftKey ? 0.01 : 0.001));
      this.remember();
      chosen.points = point == null ? shifted(chosen.points, step) : chosen.points.with(point, shifted([chosen.points[point]], step)[0]);
      this.changed();
    } else return false;
    return true;
  }

  /** Return the unfinished shape, or the handles of the chosen one: its points, and the middle of each side. */
  handles() {
    const { view, chosen, draft } = this;
    const dot = (place, r, props) => {
      const [cx, cy] = view.pixels(place);
      return svg("circle", { cx, cy, r, ...props });
    };
    if (draft.length) {
      const outline = view.outline([...draft, this.pointer ?? draft.at(-1)], this.tool === "line" ? "polyline" : "polygon");
      return [svg("g", { class: `shape draft ${this.tool}` }, outline, ...draft.map((place) => dot(place, 5, { class: "handle" })))];
    }
    if (!chosen || chosen.type === "floor") return [];
    const { type, points } = chosen;
    const at = { "data-shape": this.shapes.indexOf(chosen) };
    const middles = (type === "line" ? points.slice(0, -1) : points).map((start, side) => start.map((each, axis) => (each + points[(side + 1) % points.length][axis]) / 2));
    return [svg("g", { class: `shape ${type}` },
      ...middles.map((place, side) => dot(place, 4.5, { class: "handle side", ...at, "data-side": side })),
      ...points.map((place, point) => dot(place, 6.5, { class: point === this.point ? "handle held" : "handle", ...at, "data-point": point })))];
  }
}

/** Return points that are all moved by `step`, as far as they stay in the image. */
function shifted(points, step) {
  const allowed = step.map((wanted, axis) => {
    const along = points.map((point) => point[axis]);
    return Math.min(Math.max(wanted, -Math.min(...along)), 1 - Math.max(...along));
  });
  return points.map((point) => point.map((each, axis) => share(each + allowed[axis])));
}
