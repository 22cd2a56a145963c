// Draws one moment of a floor. `symbols.js` has the marks, and style.css the rest of the legend.

import { nice } from "./canvas.js";
import { TRAIL_MS, bounds, deviceOf, zoneWords } from "./floor.js";
import { CAMERA, ROBOT, STRIKE, pairs, symbolOf } from "./symbols.js";

const HATCH = 9; // pixels between the lines on unwatched ground
const CROWD = 150; // with more objects than this in view, they are small and have no trails
const LABELS_MAX = 24; // with more than this in view, only the followed robot and devices in trouble have a label
const SIDES = [[0, 1], [0, -1], [1, 0], [-1, 0], [1, 1], [-1, 1], [1, -1], [-1, -1]];
const NARROW = 520; // pixels; on a narrower map, labels are smaller and give no reasons
const LINE = /\S.{0,47}(?!\S)|\S+/g; // a reason wraps after 48 characters
const LINES_MAX = 3; // a longer reason is only in the list beside the map
const ID_MAX = 16;

export class Scene {
  /** `now` is the moment; `chosen` is the object whose observers are shown, if any. */
  constructor(surface, floor, viewport, now, chosen) {
    Object.assign(this, { surface, floor, now, chosen, followed: viewport.followed, context: surface.context, colours: surface.colours });
    const { x, y, scale } = viewport.at(floor, now, surface);
    this.scale = scale; // pixels per metre
    this.origin = [surface.width / 2 - scale * x, surface.height / 2 + scale * y];
    this.unit = Math.min(Math.max(this.scale * 0.22, Math.min(2 + scale / 2, 4.5)), 8); // the radius of an object's mark
    this.font = surface.width < NARROW ? 10.5 : 12;
    this.labels = []; // `{key, x, y, reach, lines, isUrgent}`: the middle and half the size of a mark, and its text
    this.targets = []; // what can be clicked: `{x, y}` with `object` or `device`
  }

  /** Return the pixel of a point on the floor. */
  pixel([x, y]) {
    return [this.origin[0] + x * this.scale, this.origin[1] - y * this.scale];
  }

  /** Return the pixel at which an object or a device is now. */
  pixelOf({ glide }) {
    return this.pixel(glide.at(this.now));
  }

  /** Return `[x, y, width, height]` in pixels of an area on the floor. */
  box([left, bottom, right, top]) {
    return [...this.pixel([left, top]), (right - left) * this.scale, (top - bottom) * this.scale];
  }

  /** Return whether a mark at a pixel, with half this width and height, reaches into the canvas. */
  shows([x, y], [across, along] = [this.unit, this.unit]) {
    return x > -across && y > -along && x < this.surface.width + across && y < this.surface.height + along;
  }

  /** Draw everything. `describe(device)` returns the `{text, why, isBad, isHeld}` to write below a device's name, if any. */
  draw(describe) {
    const { floor } = this;
    const [seen, remembered] = [floor.seen, floor.remembered].map((all) => all.filter(({ position }) => this.shows(this.pixel(position))));
    const isCrowded = seen.length > CROWD;
    const people = seen.filter(({ kind }) => kind === "person");
    const small = Math.min(Math.max(this.scale * 0.25, 0.5), this.unit);
    if (floor.isScanned) this.drawGround();
    if (floor.searched) this.drawSearched(floor.searched);
    this.drawHall();
    for (const item of [...floor.objects.values(), ...floor.places.values()]) if (item.radius) this.drawSize(item);
    this.drawLinks();
    for (const object of floor.objects.values()) if (floor.places.has(object.holder)) this.drawClaim(object);
    for (const place of floor.places.values()) if (place.searches) this.drawSearch(place);
    if (remembered.length > CROWD) this.drawStock(remembered, small);
    else for (const object of remembered) this.drawObject(object, this.unit);
    for (const zone of floor.zones.values()) this.drawZone(zone);
    if (this.chosen) this.drawSightLines(this.chosen);
    if (!isCrowded) for (const object of seen) this.drawTrail(object);
    for (const object of seen.slice(people.length)) this.drawObject(object, isCrowded ? Math.max(small, 1.5) : this.unit / (floor.isUnconfirmed(object) ? 2 : 1));
    for (const place of floor.places.values()) this.drawDevice(place.name, place.glide.at(this.now), place, describe(place.name));
    for (const { name, pose } of floor.observers.values()) {
      const device = deviceOf(name);
      if (pose && !floor.places.has(device)) this.drawDevice(name, [pose[0], pose[1], Math.cos(pose[2]), Math.sin(pose[2])], { fixed: true }, describe(device));
    }
    this.labelObjects(seen.filter(({ label }) => label));
    this.writeLabels(people);
    for (const object of people) this.drawObject(object, isCrowded ? 0.75 * this.unit : this.unit); // last, so that nothing hides a person
    if (this.chosen) this.drawObject(this.chosen, this.unit);
    this.drawScale();
  }

  /** Hatch the ground, clear what observers cover, and tint it. A detection without a place keeps its ground hatched. */
  drawGround() {
    const { context, colours, floor, surface } = this;
    const { width, height } = surface;
    context.save();
    if (floor.hall.walls.length) this.trace(floor.hall.walls);
    else surface.rectangle(floor.area ? this.box(floor.area) : [0, 0, width, height], 7);
    context.clip();
    const hatching = [];
    for (let x = -height; x < width; x += HATCH) hatching.push([[x, height], [x + height, 0]]);
    surface.path(...hatching).stroke(colours.strong, 1, 0.4);
    const unplaced = [...floor.observers.values()].map(({ doubted }) => doubted).filter(Boolean);
    const observers = unplaced.every(({ length }) => length) ? [...floor.observers.values()].filter(({ outline }) => outline.length) : [];
    for (const ground of unplaced) this.exclude(ground);
    context.globalCompositeOperation = "destination-out";
    for (const observer of observers) this.cover(observer, () => surface.fill(colours.text));
    context.globalCompositeOperation = "source-over";
    for (const observer of observers) {
      const sees = this.chosen?.observers.includes(observer.name);
      const colour = sees ? colours.accent : colours.good;
      this.cover(observer, () => surface.fill(colour, sees ? 0.14 : 0.1).stroke(colour, 1, sees ? 0.7 : 0.3));
    }
    context.restore();
  }

  /** Tint the searched ground. Its image has a pixel for each cell, so a hectare is drawn as quickly as a room. */
  drawSearched(searched) {
    const { context, colours } = this;
    if (searched.colour !== colours.accent) Object.assign(searched, { colour: colours.accent, image: imageOf(searched, colours.accent) });
    Object.assign(context, { globalAlpha: 0.16, imageSmoothingEnabled: false }).drawImage(searched.image, ...this.box(searched.area));
  }

  /** Draw the shelves, which are neither watched nor unwatched, and the walls. */
  drawHall() {
    const { colours, floor } = this;
    const isFine = this.scale > 4; // a thick rim on small shelves would hide the aisles
    for (const outline of floor.hall.shelves) this.trace(outline).fill(colours.panel).fill(colours.strong, 0.5).stroke(colours.soft, isFine ? 1 : 0.5, 0.7);
    if (floor.hall.walls.length) this.trace(floor.hall.walls).stroke(colours.soft, 2);
  }

  drawSize(item) {
    const [at, radius] = [this.pixelOf(item), item.radius * this.scale];
    const colour = this.colourOf(item);
    if (radius > 2 && this.shows(at, [radius, radius])) this.surface.disc(...at, radius).fill(colour, 0.18).stroke(colour, 1, 0.6);
  }

  drawLinks() {
    const { colours, floor } = this;
    for (const [a, b, state] of floor.links) {
      const [colour, dash] = state === "up" ? [colours.good, []] : [colours.bad, [4, 6]];
      this.surface.path([a, b].map((name) => this.pixelOf(floor.places.get(name)))).stroke(colour, 1.5, 0.55, dash);
    }
  }

  /** Join an object with the robot that has claimed it, and ring it. */
  drawClaim(object) {
    const at = this.pixelOf(object);
    this.surface.disc(...at, this.unit + 6).stroke(this.colours.accent, 2);
    this.surface.path([at, this.pixelOf(this.floor.places.get(object.holder))]).stroke(this.colours.accent, 2);
  }

  /** Join the ground that a robot has claimed with that robot. */
  drawSearch(robot) {
    const [x, y, width, height] = this.box(robot.searches);
    this.surface.rectangle([x, y, width, height]).stroke(this.colours.accent, 1, 1, [4, 4]);
    this.surface.path([[x + width / 2, y + height / 2], this.pixelOf(robot)]).stroke(this.colours.accent, 2);
  }

  /** Call `paint` with an observer's outline as the path, and with its blind spots protected. */
  cover({ glide, blind }, paint) {
    const { context } = this;
    context.save();
    for (const spot of blind) this.exclude(spot);
    this.trace(glide.at(this.now));
    paint();
    context.restore();
  }

  /** Paint nothing more within a polygon, until the context is restored. */
  exclude(polygon) {
    this.trace(polygon);
    this.context.rect(0, 0, this.surface.width, this.surface.height);
    this.context.clip("evenodd");
  }

  drawZone(zone) {
    const { colours } = this;
    const isWatched = zone.count != null;
    this.trace(zone.outline).fill(colours.note, zone.least ? 0.1 : 0).stroke(colours.note, 1.5, 1, isWatched ? [] : [5, 5]);
    const [x, y, width, height] = this.box(bounds(zone.outline));
    const count = isWatched || !zone.least ? zoneWords(zone) : `≥ ${zone.least}`;
    this.labels.push({ key: `zone ${zone.name}`, x: x + width / 2, y: y + height / 2, reach: [width / 2, height / 2], lines: [[`${zone.name}: ${count}`, colours.note, 600]] });
  }

  /** Join an object with those who see it. */
  drawSightLines(object) {
    const eyes = object.observers.map((name) => this.floor.eye(name, this.now)).filter(Boolean);
    this.surface.path(...eyes.map((eye) => [this.pixel(eye), this.pixelOf(object)])).stroke(this.colours.accent, 2, 1, [2, 5]);
  }

  /** Draw many remembered objects pale, and as squares while no shape could be made out. That is quick for thousands. */
  drawStock(objects, radius) {
    const { context } = this;
    for (const [{ shape }, alike] of Map.groupBy(objects, ({ kind, dismissed }) => (dismissed ? STRIKE : symbolOf(kind)))) {
      Object.assign(context, { fillStyle: this.colourOf(alike[0]), globalAlpha: 0.55 });
      for (const { name, position, dismissed } of alike) {
        const [x, y] = this.pixel(position);
        if (radius < 2.5 && !dismissed) context.fillRect(x - radius, y - radius, 2 * radius, 2 * radius);
        else this.surface.outline(shape, [x, y], Math.max(radius, 2.5)).context.fill();
        this.targets.push({ x, y, object: name, isMinor: true });
      }
    }
  }

  /** Draw an object's symbol. It is hollow if the object is only remembered, and struck out if it is dismissed. */
  drawObject(object, radius) {
    const { surface, colours } = this;
    const [x, y] = this.pixelOf(object);
    if (object === this.chosen) {
      surface.disc(x, y, Math.max(2 * object.error * this.scale, radius + 5)); // two standard deviations
      surface.fill(colours.accent, 0.15).stroke(colours.accent, 1.5);
    }
    surface.outline(symbolOf(object.kind).shape, [x, y], radius);
    this.mark(this.colourOf(object), object.dismissed || !object.observers.length, radius > 2.5 || object.kind === "person");
    if (object.dismissed) surface.outline(STRIKE.shape, [x, y], radius).fill(colours.soft);
    this.targets.push({ x, y, object: object.name });
  }

  /** Return the colour of an object or a robot. */
  colourOf({ kind, dismissed }) {
    return this.colours[dismissed ? "strong" : (kind == null ? ROBOT : symbolOf(kind)).colour];
  }

  drawTrail(object) {
    const { context } = this;
    let from = this.pixelOf(object);
    context.lineCap = "butt"; // round ends would overlap
    for (const [time, ...point] of object.trail.toReversed()) {
      const to = this.pixel(point);
      const left = 1 - (this.now - time) / TRAIL_MS;
      if (left <= 0) break;
      this.surface.path([from, to]).stroke(this.colourOf(object), this.unit * (0.25 + 0.55 * left), 0.5 * left);
      from = to;
    }
    context.lineCap = "round";
  }

  /** Draw a robot as an arrow, and a fixed device as a camera. */
  drawDevice(name, [east, north, cos, sin], { fixed, isOld }, note) {
    const { context, colours } = this;
    const unit = Math.max(this.unit, 4);
    const [x, y] = this.pixel([east, north]);
    const { shape, colour } = fixed ? CAMERA : ROBOT;
    context.save();
    context.translate(x, y);
    context.rotate(-Math.atan2(sin, cos));
    this.surface.outline(shape, [0, 0], unit);
    const alarm = note?.isBad ? colours.bad : note?.isHeld ? colours.note : null;
    this.mark(alarm ?? colours[colour], isOld);
    context.restore();
    const lines = [[name, colours.text, 600]];
    if (note) lines.push([note.text, alarm ?? colours.good, 600]);
    const why = note?.why?.replaceAll("`", "").match(LINE) ?? [];
    if (why.length <= LINES_MAX && this.surface.width >= NARROW) lines.push(...why.map((line) => [line, alarm, 400]));
    this.labels.push({ key: name, x, y, reach: [1.9 * unit, 1.5 * unit], lines, isUrgent: note?.isBad || name === this.followed });
    this.targets.push({ x, y, device: deviceOf(name) });
  }

  /** Add the ids that agents have given their objects. They give way to all other labels. */
  labelObjects(objects) {
    if (this.labels.length + objects.length > LABELS_MAX) return;
    const reach = [this.unit + 4, this.unit + 4];
    for (const object of objects) {
      const [x, y] = this.pixelOf(object);
      this.labels.unshift({ key: object.name, x, y, reach, lines: [[shortened(object.label, ID_MAX), this.colours.soft, 600]] });
    }
  }

  /** Write each label beside its mark, clear of other labels and of people. It keeps its side while that is free. */
  writeLabels(people) {
    const { surface, floor, font: size } = this;
    const [written, before] = [[], floor.sides];
    floor.sides = new Map();
    const around = ([x, y]) => [x, y, 2 * this.unit, 2 * this.unit];
    const walkers = people.map((person) => around(this.pixelOf(person)));
    const marks = this.targets.filter(({ isMinor }) => !isMinor).map(({ x, y }) => around([x, y]));
    const inView = this.labels.filter(({ x, y, reach }) => this.shows([x, y], reach)).reverse();
    const labels = [...inView.filter(({ isUrgent }) => isUrgent), ...inView.filter(({ isUrgent }) => !isUrgent && inView.length <= LABELS_MAX)];
    for (const { key, x, y, reach: [across, along], lines } of labels) {
      const width = Math.max(...lines.map(([text, , weight]) => surface.measure(text, { size, weight }))) + 10;
      const height = lines.length * (size + 2) + 4;
      const [right, down] = [across + width / 2 + 2, along + height / 2 + 2];
      const sides = SIDES.map(([east, south]) => [within(x + east * right, width, surface.width), within(y + south * down, height, surface.height), width, height]);
      const costs = sides.map((side, at) => {
        const covers = (others) => others.some((other) => overlap(side, other));
        return covers(written) ? Infinity : 4 * covers(walkers) + 2 * covers(marks) + (at !== before.get(key));
      });
      const best = costs.indexOf(Math.min(...costs));
      if (costs[best] === Infinity) continue; // the list beside the map has the same words
      const box = sides[best];
      floor.sides.set(key, best);
      written.push(box);
      const top = box[1] - height / 2;
      surface.rectangle([box[0] - width / 2, top, width, height], 5).fill(this.colours.panel, 0.88);
      for (const [row, [text, colour, weight]] of lines.entries()) surface.write(text, box[0], top + 2.5 + (row + 0.5) * (size + 2), { size, weight, colour, halo: false });
    }
  }

  drawScale() {
    const { surface, colours } = this;
    const metres = nice(Math.min(surface.width / 12, 60) / this.scale);
    const [x, y, length] = [10, surface.height - 7, metres * this.scale];
    surface.path([[x, y - 4], [x, y], [x + length, y], [x + length, y - 4]]).stroke(colours.panel, 5).stroke(colours.text, 1.5);
    surface.write(`${metres} m`, x + length + 6, y - 2, { size: this.font, align: "left" });
  }

  /** Make the path a polygon, from a list of x and y on the floor. */
  trace(points) {
    return this.surface.polygon(pairs(points).map((point) => this.pixel(point)));
  }

  /** Paint the path with a rim that sets it off from the ground. Tiny marks have none, since it would hide their neighbours. */
  mark(colour, isHollow, hasRim = true) {
    const { surface, colours } = this;
    if (hasRim) surface.stroke(colours.panel, 3.5);
    surface.fill(isHollow ? colours.panel : colour);
    if (isHollow) surface.stroke(colour, 1.5);
  }
}

/** Return an image of a grid, with the cells whose bits are set in a colour. The bits begin in the south-west. */
function imageOf({ columns, rows, bits }, colour) {
  const [bytes, pixels, image] = [atob(bits), new ImageData(columns, rows), new OffscreenCanvas(columns, rows)];
  for (let at = 0; at < columns * rows; at++) {
    if (bytes.charCodeAt(at >> 3) & (128 >> (at & 7))) pixels.data[4 * ((rows - 1 - Math.floor(at / columns)) * columns + (at % columns)) + 3] = 255;
  }
  const context = image.getContext("2d");
  context.putImageData(pixels, 0, 0);
  Object.assign(context, { globalCompositeOperation: "source-in", fillStyle: colour }).fillRect(0, 0, columns, rows);
  return image;
}

const shortened = (text, most) => (text.length > most ? `${text.slice(0, most - 1)}…` : text);

/** Return the middle, nearest to `middle`, at which something of a length lies between 0 and `end`. */
const within = (middle, length, end) => Math.min(Math.max(middle, length / 2), end - length / 2);

/** Return whether two boxes overlap. Each is `[x, y, width, height]`, with x and y of its middle. */
const overlap = (a, b) => Math.abs(a[0] - b[0]) < (a[2] + b[2]) / 2 && Math.abs(a[1] - b[1]) < (a[3] + b[3]) / 2;
