// The part of the floor that the map shows, and its control by mouse, touch and keyboard.

const SCALE_MAX = 400; // pixels per metre; positions are rounded to centimetres
const FOLLOW_M = 24; // the ground that is shown around a robot at first
const DRAG = 5; // pixels that a pointer may move within a click
const STEP = 60; // pixels for each arrow key
const ZOOMS = { "+": 1.6, "=": 1.6, "-": 1 / 1.6 };
const PANS = { ArrowLeft: [STEP, 0], ArrowRight: [-STEP, 0], ArrowUp: [0, STEP], ArrowDown: [0, -STEP] };

export class Viewport {
  chosen = null; // the user's `{x, y, scale}`: the middle in metres, and pixels per metre; null for the whole floor
  followed = ""; // the robot that stays in the middle
  whole = { x: 0, y: 0, scale: 1 };
  pointers = new Map();

  constructor(canvas, onChange) {
    Object.assign(this, { canvas, onChange });
    const on = (type, handle) => canvas.addEventListener(type, handle, { passive: false });
    on("pointerdown", (event) => {
      if (event.button) return;
      canvas.setPointerCapture(event.pointerId);
      this.hasDragged = this.pointers.size > 0;
      this.pointers.set(event.pointerId, this.offset(event));
    });
    on("pointermove", (event) => this.drag(event));
    for (const type of ["pointerup", "pointercancel"]) on(type, ({ pointerId }) => this.pointers.delete(pointerId));
    on("wheel", (event) => {
      if (!event.ctrlKey && document.activeElement !== canvas) return; // the user is scrolling past the map
      event.preventDefault();
      this.zoom(2 ** (-event.deltaY / (event.deltaMode ? 6 : 200)), this.offset(event));
    });
    on("keydown", (event) => !(event.ctrlKey || event.metaKey || event.altKey) && this.press(event.key) && event.preventDefault());
  }

  /** Return the `{x, y, scale}` at which to draw a floor at a time. */
  at(floor, now, { width, height }) {
    const [left, bottom, right, top] = floor.shown(now);
    this.whole = { x: (left + right) / 2, y: (bottom + top) / 2, scale: Math.min(width / (right - left), height / (top - bottom)) };
    if (!this.chosen) return this.whole;
    const [x, y] = floor.places.get(this.followed)?.glide.at(now) ?? [this.chosen.x, this.chosen.y];
    return Object.assign(this.chosen, { x: Math.min(Math.max(x, left), right), y: Math.min(Math.max(y, bottom), top) });
  }

  /** Keep a robot in the middle; with an empty name, none. */
  follow(name) {
    const near = Math.min(this.canvas.clientWidth, this.canvas.clientHeight) / FOLLOW_M;
    const view = this.chosen ?? this.whole;
    this.set(name ? { ...view, scale: Math.max(view.scale, near) } : this.chosen, name);
  }

  /** Act on a key, and return whether it is one of the map's. */
  press(key) {
    if (key in ZOOMS) this.zoom(ZOOMS[key]);
    else if (key in PANS && this.chosen) this.pan(PANS[key]);
    else if (key === "0") this.set(null);
    else return false;
    return true;
  }

  set(chosen, followed = "") {
    Object.assign(this, { chosen, followed });
    this.canvas.classList.toggle("zoomed", Boolean(chosen));
    this.onChange();
  }

  /** Zoom around a pixel, which is counted from the middle. */
  zoom(factor, [right, down] = [0, 0]) {
    const { x, y, scale: before } = this.chosen ?? this.whole;
    const scale = Math.min(before * factor, SCALE_MAX);
    const shift = 1 / before - 1 / scale;
    if (scale <= this.whole.scale) this.set(null);
    else this.set({ x: x + right * shift, y: y - down * shift, scale }, this.followed);
  }

  pan([right, down]) {
    if (!this.chosen) return;
    const { x, y, scale } = this.chosen;
    this.set({ x: x - right / scale, y: y + down / scale, scale });
  }

  /** Pan with one pointer, and zoom with two. */
  drag(event) {
    const [from, to] = [this.pointers.get(event.pointerId), this.offset(event)];
    if (!from || (!this.hasDragged && apart(from, to) < DRAG)) return;
    const other = [...this.pointers.values()].find((each) => each !== from);
    this.hasDragged = true;
    this.pointers.set(event.pointerId, to);
    if (other) this.zoom(apart(to, other) / apart(from, other), other);
    else this.pan([to[0] - from[0], to[1] - from[1]]);
  }

  offset({ offsetX, offsetY }) {
    return [offsetX - this.canvas.clientWidth / 2, offsetY - this.canvas.clientHeight / 2];
  }
}

const apart = (a, b) => Math.max(Math.hypot(a[0] - b[0], a[1] - b[1]), 1);
