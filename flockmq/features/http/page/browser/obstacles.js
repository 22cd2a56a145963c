// Draws the obstacles that are on no floor: by their own coordinates, or around each device by direction and distance.

import { Surface, nice } from "./canvas.js";
import { byName, count, leftOut, tally, whole } from "./dom.js";
import { symbolOf } from "./symbols.js";

const DEGREES = {
  north: 0, n: 0, ahead: 0, front: 0, centre: 0, center: 0, middle: 0, ne: 45, east: 90, e: 90, right: 90, se: 135,
  south: 180, s: 180, behind: 180, back: 180, sw: 225, west: 270, w: 270, left: 270, nw: 315,
};
const CELL = 64; // minimum cell size of a device, in pixels
const LABEL = 20;

export class Obstacles extends Surface {
  constructor(section) {
    super(section);
    this.around = [];
    this.known = new Set(); // devices that have seen an obstacle; they keep their cell
    this.placed = [];
    this.discs = []; // hover targets: `[x, y, words]`
    this.canvas.addEventListener("pointermove", ({ offsetX, offsetY }) => {
      const near = this.discs.find(([x, y, , reach]) => Math.hypot(x - offsetX, y - offsetY) < reach);
      this.canvas.title = near?.[2] ?? "";
    });
  }

  update(fleet) {
    const obstacles = [...fleet.obstacles].map(([key, [kind, approach, metres, x, y, frame]]) => {
      const [device, id] = key.split(" ");
      return { device, id, kind, approach, metres, x, y, frame };
    });
    const around = Map.groupBy(obstacles.filter(({ x }) => x == null), ({ device }) => device);
    const frames = Map.groupBy(obstacles.filter(({ x }) => x != null), ({ frame }) => frame);
    for (const name of around.keys()) this.known.add(name);
    for (const name of this.known) {
      if (!fleet.states.has(name)) this.known.delete(name);
      else if (!around.has(name)) around.set(name, []);
    }
    this.around = [...around].sort(([a], [b]) => byName(a, b));
    this.placed = [...frames].sort(([, a], [, b]) => b.length - a.length);
    const distances = this.around.flatMap(([, all]) => all.map(({ metres }) => metres));
    this.metres = nice(Math.max(5, ...distances), [1, 1.5, 2, 3, 5, 7.5, 10]); // from each device to its outer circle
    const total = fleet.obstacles.size;
    const reach = distances.length && !this.placed.length ? ` within ${this.metres} m` : "";
    this.about.textContent = total ? `${tally(obstacles)}${reach}${leftOut(fleet.more.obstacles)}` : "none in sight";
    const seen = this.around.map(([device, all]) => [device, all.length]).filter(([, number]) => number);
    this.canvas.setAttribute("aria-label", total
      ? `${count(total, "object")}: ${seen.slice(0, 20).map(([device, number]) => `${number} at ${device}`).join(", ")}`
      : "No objects");
    this.draw();
  }

  paint() {
    const { width, height, colours } = this;
    this.discs = [];
    const [maps, around] = [this.placed, this.around];
    if (!maps.length && !around.length) {
      this.write("Nothing is in the way.", width / 2, height / 2, { colour: colours.soft, size: 13, halo: false });
      return;
    }
    const middle = !maps.length ? 0 : around.length ? width / 2 : width; // maps are on the left
    const room = (area) => Math.max(1, Math.floor(area / CELL) * Math.max(1, Math.floor(height / (CELL + LABEL))));
    const shown = maps.slice(0, room(middle));
    grid(shown, [0, middle], height, (box, [frame, all]) => this.drawMap(box, frame, all));
    const hidden = maps.length - shown.length;
    if (hidden) this.write(`${whole(hidden)} more maps`, middle - 4, height - 8, { align: "right", size: 11, colour: colours.soft });
    if (around.length > room(width - middle)) this.drawMany([middle, width - middle], height);
    else grid(around, [middle, width - middle], height, (box, [device, all]) => this.drawAround(box, device, all));
  }

  /** Draw a disc for each device, sized by the number of its obstacles. */
  drawMany([left, width], height) {
    const total = this.around.length;
    const columns = Math.ceil(Math.sqrt((total * width) / height));
    const [cellWidth, cellHeight] = [width / columns, height / Math.ceil(total / columns)];
    const reach = Math.min(cellWidth, cellHeight) / 2;
    const most = Math.max(1, ...this.around.map(([, all]) => all.length));
    this.around.forEach(([name, all], at) => {
      const [x, y] = [left + (at % columns) * cellWidth + cellWidth / 2, Math.floor(at / columns) * cellHeight + cellHeight / 2];
      this.disc(x, y, reach * 0.85).stroke(this.colours.line, 1);
      this.disc(x, y, reach * 0.85 * Math.sqrt(all.length / most)).fill(this.colours.accent);
      this.discs.push([x, y, `${name}: ${count(all.length, "object")}`, reach]);
    });
  }

  drawAround([left, top, width, height], device, all) {
    const radius = Math.min(width / 2 - 5, (height - LABEL) / 2 - 5);
    const [x, y] = [left + width / 2, top + (height - LABEL) / 2 + 2];
    for (const part of [0.5, 1]) this.disc(x, y, radius * part).stroke(this.colours.line, 1);
    this.disc(x, y, 3).fill(this.colours.strong);
    for (const { id, kind, approach, metres: away } of all) {
      const degrees = DEGREES[approach.toLowerCase()] ?? (hash(approach || id) % 8) * 45;
      const angle = ((degrees + (hash(id) % 9) - 4) / 180) * Math.PI;
      const distance = 7 + (radius - 12) * Math.min(1, away / this.metres);
      this.mark(x + Math.sin(angle) * distance, y - Math.cos(angle) * distance, kind);
    }
    this.write(device, x, y + radius + 12, { weight: 500 });
  }

  drawMap([left, top, width, height], frame, all) {
    const [xs, ys] = [all.map(({ x }) => x), all.map(({ y }) => y)];
    const [middleX, middleY] = [(Math.min(...xs) + Math.max(...xs)) / 2, (Math.min(...ys) + Math.max(...ys)) / 2];
    const span = Math.max(Math.max(...xs) - Math.min(...xs), Math.max(...ys) - Math.min(...ys), 4) * 1.2;
    const pixels = Math.min(width - 24, height - 36) / span;
    const step = nice(span / 4);
    const [across, down] = [left + width / 2, top + (height - 24) / 2]; // the pixel of the middle
    const lines = [];
    for (let line = -3; line <= 3; line++) {
      const offset = line * step * pixels;
      if (Math.abs(offset) < width / 2) lines.push([[across + offset, top], [across + offset, top + height - 24]]);
      if (Math.abs(offset) < (height - 24) / 2) lines.push([[left, down + offset], [left + width, down + offset]]);
    }
    this.path(...lines).stroke(this.colours.line, 1);
    for (const { x, y, kind } of all) this.mark(across + (x - middleX) * pixels, down - (y - middleY) * pixels, kind);
    this.write(`${frame || "map"}, squares of ${step} m`, across, top + height - 12);
  }

  mark(x, y, kind) {
    const { shape, colour } = symbolOf(kind);
    this.outline(shape, [x, y], 3.5).stroke(this.colours.panel, 2).fill(this.colours[colour]);
  }
}

/** Divide an area into cells as large as possible, and call `draw(box, item)` for each item. */
function grid(items, [start, width], height, draw) {
  const sizes = items.map((_, at) => Math.min(width / (at + 1), height / Math.ceil(items.length / (at + 1)) - LABEL));
  const columns = sizes.indexOf(Math.max(...sizes)) + 1;
  const rows = Math.ceil(items.length / columns);
  const [cellWidth, cellHeight] = [width / columns, height / rows];
  items.forEach((item, at) => {
    const row = Math.floor(at / columns);
    const inRow = row === rows - 1 ? items.length - columns * (rows - 1) : columns;
    const left = start + (width - inRow * cellWidth) / 2 + (at % columns) * cellWidth;
    draw([left, row * cellHeight, cellWidth, cellHeight], item);
  });
}

function hash(text) {
  let value = 7;
  for (const character of text) value = (value * 31 + character.codePointAt(0)) >>> 0;
  return value;
}
