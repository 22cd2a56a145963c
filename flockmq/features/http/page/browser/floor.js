// The map's model of one frame: the records of `floor_records.py`, with their movement, trails and extent.

import { Glide } from "./glide.js";
import { CLASSES_MAX } from "./symbols.js";

export const TRAIL_MS = 3000;
const MARGIN = 0.035; // on each side, as a share of the map's width or height
const MARGIN_M = 0.75; // the least margin
const SPAN_M = 6; // the least width and height of a map
const SHRINK_MS = 20_000; // the map grows at once, but shrinks only after this time, so that it does not pump
const LINKS_MAX = 24; // more would hide the floor; the panel of the mesh has all
const NO_HALL = { walls: [], shelves: [] };

export class Floor {
  /** `area` is that of the floor plan, as `[left, bottom, right, top]`, if there is one. */
  constructor(frame, area) {
    this.frame = frame;
    this.area = area;
    this.objects = new Map();
    this.seen = []; // the objects in sight, people first
    this.remembered = []; // the others, which do not move
    this.classes = new Map(); // all objects by class, in that order
    this.wanted = new Set(); // the classes that are searched for, or have had a landmark or a claim
    this.hasJob = false; // whether robots have searched, claimed or dismissed anything
    this.sides = new Map(); // by label: on which side of its mark it was last written
    this.observers = new Map();
    this.isScanned = false; // only a frame that has had scans has unwatched ground
    this.searched = null; // the record of the searched ground, if robots search
    this.places = new Map();
    this.zones = new Map();
    this.links = []; // between placed devices, as `[a, b, state]`
    this.hall = NO_HALL;
    this.hallArea = []; // the bounds of its walls and shelves
    this.extent = new Glide();
    this.fitted = 0; // when the extent last was no larger than twice what is needed
  }

  /** Take over the fleet's records. `now` is the browser's clock. */
  update(fleet, now) {
    const before = new Map(this.places);
    this.follow(this.objects, fleet.objects, (object) => {
      const { position, velocity, at } = object;
      object.trail = (object.trail ?? []).filter(([time]) => now - time < TRAIL_MS);
      object.glide.aim(position, now, velocity, at + fleet.offset);
      extend(object.trail, [now, ...object.glide.at(now)]);
    });
    const objects = [...this.objects.values()];
    const order = ({ kind, name }) => `${kind === "person" ? "" : kind} ${name}`;
    this.seen = objects.filter(({ observers }) => observers.length).sort((a, b) => (order(a) < order(b) ? -1 : 1));
    this.remembered = objects.filter(({ observers }) => !observers.length);
    this.classes = Map.groupBy([...this.seen, ...this.remembered], ({ kind }) => kind);
    this.spellings = new Map(this.seen.filter(({ spelling }) => spelling).map(({ kind, spelling }) => [kind, spelling]));
    for (const { kind, holder, dismissed } of objects.filter((object) => object.holder || isLandmark(object))) {
      if (this.wanted.size < CLASSES_MAX) this.wanted.add(kind);
      this.hasJob ||= Boolean(holder || dismissed);
    }
    this.searched = fleet.searched.get(`${this.frame} searched`);
    this.hasJob ||= Boolean(this.searched);
    for (const kind of this.searched?.kinds ?? []) if (this.wanted.size < CLASSES_MAX) this.wanted.add(kind);
    this.follow(this.observers, fleet.observers, ({ glide, outline }) => glide.aim(outline, now));
    this.isScanned ||= this.observers.size > 0 || fleet.scanned.has(`${this.frame} scanned`);
    this.follow(this.places, fleet.places, ({ glide, pose: [x, y, heading] }) => glide.aim([x, y, Math.cos(heading), Math.sin(heading)], now));
    this.follow(this.zones, fleet.zones, () => {});
    const hall = fleet.halls.get(`${this.frame} hall`) ?? NO_HALL;
    if (hall !== this.hall) this.hallArea = hall === NO_HALL ? [] : bounds([hall.walls, ...hall.shelves].flat());
    this.hall = hall;
    // A lost robot stays where it was last heard.
    for (const [name, place] of before) if (!this.places.has(name) && !place.fixed && fleet.isExpected(name)) this.places.set(name, { ...place, isOld: true, searches: null, record: null });
    const links = fleet.pairs().filter(([a, b, state]) => this.places.has(a) && this.places.has(b) && ["up", "down"].includes(state));
    this.links = links.length > LINKS_MAX ? [] : links;
    this.fit(now);
  }

  /** Return a class as agents spell it. Objects have it in lower case. */
  spelt(kind) {
    return this.spellings.get(kind) ?? kind;
  }

  /** Return whether an object is a detection of a wanted class that is not a target yet. Many of these are false. */
  isUnconfirmed(object) {
    return this.hasJob && this.wanted.has(object.kind) && object.kind !== "person" && !(isLandmark(object) || object.label || object.holder);
  }

  /** Make `items` match this frame's `records`, and call `change(item)` for each new record. */
  follow(items, records, change) {
    const names = new Set();
    for (const record of records.values()) {
      if (record.frame !== this.frame) continue;
      names.add(record.name);
      const { glide = new Glide(), trail, record: before } = items.get(record.name) ?? {};
      if (before !== record) change(items.set(record.name, { ...record, holder: record.claimed_by, record, glide, trail }).get(record.name));
    }
    for (const name of items.keys()) if (!names.has(name)) items.delete(name);
  }

  /** Choose the extent: the plan, the hall and all that is known. Without a plan or walls, it includes what is watched. */
  fit(now) {
    const points = [
      ...[...this.objects.values()].filter((object) => !this.isUnconfirmed(object)).map(({ position: [x, y], radius = 0 }) => [x - radius, y - radius, x + radius, y + radius]),
      ...[...this.places.values()].map(({ pose }) => pose.slice(0, 2)),
      ...[...this.zones.values(), ...(this.area || this.hall.walls.length ? [] : this.observers.values())].map(({ outline }) => outline),
      this.area ?? [],
      this.hallArea,
      (!this.hall.walls.length && this.searched?.area) || [],
    ].flat();
    const needed = bounds(points.length ? points : [0, 0]);
    const held = this.extent.values.length ? this.extent.values : needed;
    const both = bounds([...needed, ...held]);
    if (size(both) <= 2 * size(needed)) this.fitted = now;
    const extent = now - this.fitted > SHRINK_MS ? needed : both;
    if (extent.some((value, index) => value !== this.extent.values[index])) this.extent.aim(extent, now);
  }

  /** Return the area to show at a time, with its margin. */
  shown(now) {
    const [left, bottom, right, top] = this.extent.at(now);
    const [x, y] = [right - left, top - bottom].map((span) => Math.max(MARGIN * span, MARGIN_M, (SPAN_M - span) / 2));
    return [left - x, bottom - y, right + x, top + y];
  }

  /** Return where an observer is at a time, as `[x, y]`; null if that is unknown. */
  eye(name, now) {
    const place = this.places.get(deviceOf(name));
    if (place && !place.fixed) return place.glide.at(now);
    return this.observers.get(name)?.pose ?? place?.pose ?? null;
  }

  /** Return whether anything still moves at a time. */
  moves(now) {
    const items = [...this.seen, ...this.places.values(), ...this.observers.values()];
    return this.extent.moves(now) || items.some(({ glide }) => glide.moves(now));
  }
}

const isLandmark = ({ landmark, observers }) => landmark || !observers.length;

/** Return the device of an observer, whose name is `device` or `device/sensor`. */
export const deviceOf = (observer) => observer.split("/")[0];

/** Return what is known about a zone. It has no count while it is not watched. */
export const zoneWords = ({ count, least }) => (count != null ? String(count) : least ? `at least ${least}, partly unwatched` : "unwatched");

/** Return `[left, bottom, right, top]` of a list of x and y. */
export function bounds(points) {
  const found = [Infinity, Infinity, -Infinity, -Infinity];
  points.forEach((value, index) => {
    found[index % 2] = Math.min(found[index % 2], value);
    found[2 + (index % 2)] = Math.max(found[2 + (index % 2)], value);
  });
  return found;
}

/** Add `[time, x, y]` to a trail, and smooth the point before it, whose noise would make a zigzag. */
function extend(trail, point) {
  const [before, last] = trail.slice(-2);
  if (last) trail[trail.length - 1] = last.map((value, index) => (before[index] + value + point[index]) / 3);
  trail.push(point);
}

const size = ([left, bottom, right, top]) => Math.max(right - left, SPAN_M) * Math.max(top - bottom, SPAN_M);
