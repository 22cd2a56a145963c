// Canvas helper: scales for high-DPI screens, uses the theme's colours, and redraws only on change.

const COLOURS = ["panel", "line", "strong", "text", "soft", "good", "bad", "note", "accent"];
const calm = matchMedia("(prefers-reduced-motion: reduce)");

/**
 * Draws on a canvas. `draw(context, width, height, colours, now)` returns true while an animation is running.
 */
export class Surface {
  constructor(canvas, draw) {
    this.canvas = canvas;
    this.paint = draw;
    this.context = canvas.getContext("2d");
    this.due = false;
    new ResizeObserver(() => this.resize()).observe(canvas.parentElement);
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => {
      this.colours = null;
      this.draw();
    });
  }

  resize() {
    const { clientWidth: width, clientHeight: height } = this.canvas.parentElement;
    const scale = devicePixelRatio || 1;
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
      if (this.paint(context, this.width, this.height, this.colours, now) && !calm.matches) this.draw();
    });
  }

  /** Return the width of text. */
  measure(text, { size = 12, weight = 400 } = {}) {
    this.context.font = `${weight} ${size}px ${this.font}`;
    return this.context.measureText(text).width;
  }

  /** Write text with a halo, so that it stays readable over lines. */
  write(text, x, y, { size = 12, weight = 400, colour = this.colours.text, align = "center", halo = true } = {}) {
    const { context } = this;
    context.font = `${weight} ${size}px ${this.font}`;
    context.textAlign = align;
    context.textBaseline = "middle";
    if (halo) {
      context.strokeStyle = this.colours.panel;
      context.lineWidth = 4;
      context.strokeText(text, x, y);
    }
    context.fillStyle = colour;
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
