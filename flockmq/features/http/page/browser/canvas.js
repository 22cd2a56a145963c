// Canvas helper: scales for high-DPI screens, uses the theme's colours, and redraws only on change.

const COLOURS = ["panel", "line", "strong", "text", "soft", "good", "bad", "note", "accent", "violet", "pink", "olive"];
const calm = matchMedia("(prefers-reduced-motion: reduce)");

/** Base class of panels with a canvas. The subclass's `paint(now)` returns true while an animation is running. */
export class Surface {
  constructor(section) {
    this.section = section;
    this.about = section.querySelector(".about");
    this.canvas = section.querySelector("canvas");
    this.context = this.canvas.getContext("2d");
    this.due = false;
    new ResizeObserver(() => this.resize()).observe(this.canvas.parentElement);
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => {
      this.colours = null;
      this.draw();
    });
  }

  resize() {
    const { clientWidth: width, clientHeight: height } = this.canvas.parentElement;
    const scale = devicePixelRatio;
    this.canvas.width = width * scale;
    this.canvas.height = height * scale;
    [this.width, this.height, this.scale] = [width, height, scale];
    this.draw();
  }

  /** Schedule a redraw for the next animation frame. */
  draw() {
    if (this.due) return;
    this.due = true;
    requestAnimationFrame((now) => {
      this.due = false;
      if (!this.width || !this.height) return;
      const style = getComputedStyle(this.canvas);
      this.colours ??= Object.fromEntries(COLOURS.map((name) => [name, style.getPropertyValue(`--${name}`).trim()]));
      this.font ??= style.fontFamily;
      const { context } = this;
      context.setTransform(this.scale, 0, 0, this.scale, 0, 0);
      context.clearRect(0, 0, this.width, this.height);
      context.lineCap = context.lineJoin = "round";
      if (this.paint(now) && moves()) this.draw();
    });
  }

  /** Begin a path of lines, each of which is a list of pixels `[x, y]`. */
  path(...lines) {
    this.context.beginPath();
    for (const line of lines) for (const [at, point] of line.entries()) this.context[at ? "lineTo" : "moveTo"](...point);
    return this;
  }

  polygon(points) {
    this.path(points).context.closePath();
    return this;
  }

  /** Begin a path with a shape of `symbols.js`. */
  outline(shape, [x, y], radius) {
    const { context } = this;
    context.beginPath();
    for (const corner of shape) context.lineTo(x + corner[0] * radius, y + corner[1] * radius);
    context.closePath();
    return this;
  }

  disc(x, y, radius) {
    this.path().context.arc(x, y, radius, 0, 2 * Math.PI);
    return this;
  }

  /** Begin a path with a rectangle `[x, y, width, height]`. */
  rectangle(box, radius = 0) {
    this.path().context.roundRect(...box, radius);
    return this;
  }

  fill(colour, alpha = 1) {
    Object.assign(this.context, { fillStyle: colour, globalAlpha: alpha }).fill();
    return this;
  }

  stroke(colour, width, alpha = 1, dash = []) {
    this.context.setLineDash(dash);
    Object.assign(this.context, { strokeStyle: colour, lineWidth: width, globalAlpha: alpha }).stroke();
    this.context.setLineDash([]);
    return this;
  }

  /** Return the width of text. */
  measure(text, { size = 12, weight = 400 } = {}) {
    this.context.font = `${weight} ${size}px ${this.font}`;
    return this.context.measureText(text).width;
  }

  /** Write text with a halo, so that it stays readable over lines. */
  write(text, x, y, { size = 12, weight = 400, colour = this.colours.text, align = "center", halo = true, alpha = 1 } = {}) {
    const { context } = this;
    context.font = `${weight} ${size}px ${this.font}`;
    Object.assign(context, { textAlign: align, textBaseline: "middle", globalAlpha: alpha, fillStyle: colour, strokeStyle: this.colours.panel, lineWidth: 4 });
    if (halo) context.strokeText(text, x, y);
    context.fillText(text, x, y);
  }
}

/** Return whether animations are allowed, i.e. the user has not asked for reduced motion. */
export const moves = () => !calm.matches;

/** Round a value up to the next round number for an axis. */
export function nice(value, steps = [1, 2, 5, 10]) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 1e-3)));
  return steps.map((step) => step * power).find((step) => step >= value * 0.999) ?? value;
}
