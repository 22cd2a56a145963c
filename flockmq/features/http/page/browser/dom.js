// DOM and formatting helpers. Text is always set as text, so no data from a device or message is parsed as HTML.

const SVG = "http://www.w3.org/2000/svg";

/** Return an element. `props` are attributes, `on...` handlers, and `text`; children are elements or strings. */
export function h(tag, props = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(props)) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (name === "text") element.textContent = value;
    else if (value === true) element.setAttribute(name, "");
    else if (value !== false && value != null) element.setAttribute(name, value);
  }
  element.append(...children.filter((child) => child != null && child !== false));
  return element;
}

/** Return an SVG element with these attributes and children. */
export function svg(tag, attributes, ...children) {
  const element = document.createElementNS(SVG, tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

/** Return one of the SVG icons in index.html, with `words` as its label for screen readers. */
export function sign(name, words = "") {
  const label = words ? { role: "img", "aria-label": words } : { "aria-hidden": "true" };
  return svg("svg", { class: `sign ${name}`, ...label }, svg("use", { href: `#${name}` }));
}

/** Set an element's text only if it has changed, to avoid needless repaints and screen reader announcements. */
export function write(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/** Return the parts of a device's message, with what it has between backticks as code. */
export const prose = (text) => text.split(/`([^`]+)`/).map((part, at) => (at % 2 ? h("code", { text: part }) : part));

/** Like `write`, for a device's message. */
export const writeProse = (element, text) => fill(element, ...prose(text).filter(Boolean));

/** Write `texts` into consecutive `elements`, beginning with the one at index `first`. */
export function writeAll(elements, texts, first = 0) {
  for (const [at, text] of texts.entries()) write(elements[first + at], text);
}

/**
 * Render `items` as the children of `parent`, reusing existing elements by key.
 *
 * `make(item)` returns a new element, and `update(element, item)` fills it.
 */
export function show(parent, items, key, make, update) {
  parent.known ??= new Map();
  const { known } = parent;
  const wanted = new Set();
  let next = parent.firstElementChild;
  for (const item of items) {
    const name = key(item);
    wanted.add(name);
    if (!known.has(name)) known.set(name, make(item));
    const element = known.get(name);
    update?.(element, item);
    if (element === next) next = next.nextElementSibling;
    else parent.insertBefore(element, next);
  }
  for (const [name, element] of known) {
    if (!wanted.has(name)) {
      element.remove();
      known.delete(name);
    }
  }
}

/** Make the distinct `names` the options of a menu, in order. */
export function showOptions(select, names, textOf = (name) => name) {
  show(select, [...new Set(names)].sort(byName), (name) => name, (name) => h("option", { value: name, text: textOf(name) }));
}

/**
 * Patch an element's children in place, changing only texts and attributes where possible. This preserves focus,
 * selection and scroll position. A button is replaced when its text changes, because its handler then changes too.
 */
export function fill(element, ...children) {
  const wanted = children.filter((child) => child != null && child !== false);
  wanted.forEach((child, at) => {
    const next = typeof child === "string" ? document.createTextNode(child) : child;
    const now = element.childNodes[at];
    if (!now) element.append(next);
    else if (now === next) return;
    else if (now.nodeName !== next.nodeName || (now.nodeName === "BUTTON" && now.textContent !== next.textContent)) now.replaceWith(next);
    else if (now.nodeType === Node.TEXT_NODE) write(now, next.data);
    else {
      for (const { name } of [...now.attributes]) if (!next.hasAttribute(name)) now.removeAttribute(name);
      for (const { name, value } of next.attributes) if (now.getAttribute(name) !== value) now.setAttribute(name, value);
      fill(now, ...next.childNodes);
    }
  });
  while (element.childNodes.length > wanted.length) element.lastChild.remove();
}

/** Fill the table in `section`. A row is a list of cells, its heading first; a cell is a text or a list of children. */
export function fillTable(section, rows) {
  const cell = (content, at) => h(at ? "td" : "th", { scope: !at && "row" }, ...[content].flat());
  fill(section.querySelector("tbody"), ...rows.map((cells) => h("tr", {}, ...cells.map(cell))));
}

/** Return an entry of a description list. */
export const term = (name, ...content) => h("div", {}, h("dt", { text: name }), h("dd", {}, ...content));

/** Return "1 device" or "5 devices". */
export const count = (number, one, several = `${one}s`) => `${whole(number)} ${number === 1 ? one : several}`;

// Numbers and times are formatted in the browser's locale.
const NUMBER = new Intl.NumberFormat();
const VALUE = new Intl.NumberFormat(undefined, { maximumSignificantDigits: 17 });
const POINT = NUMBER.formatToParts(0.5).find(({ type }) => type === "decimal").value;
const TIME = new Intl.DateTimeFormat(undefined, { timeStyle: "medium" });
const DAY = new Intl.DateTimeFormat(undefined, { day: "numeric", month: "short" });
const fixed = (number, digits) => number.toFixed(digits).replace(".", POINT); // Intl takes ten times as long

/** Format a measured value with all significant digits. */
export const value = (number) => VALUE.format(number + 0); // the sum turns -0 into 0

/** Format a mean or an axis limit, with a precision that suits the range of all values. */
export function rounded(number, range) {
  if (!(range > 0)) return value(Number(number.toPrecision(7)));
  const digits = Math.min(Math.max(2 - Math.floor(Math.log10(range)), 0), 100); // the limit of toFixed
  return value(Number(number.toFixed(digits)));
}

/** Format a time, with its date unless it is today. */
export function moment(ms) {
  const date = new Date(ms);
  const isToday = date.toDateString() === new Date().toDateString();
  return isToday ? TIME.format(date) : `${DAY.format(date)}, ${TIME.format(date)}`;
}

export const whole = (number) => (number < 1000 ? String(Math.round(number)) : NUMBER.format(Math.round(number))); // Intl takes ten times as long

/** Return the end of a summary that says how many items the device has left out, if any. */
export const leftOut = (number) => (number ? `; ${whole(number)} more are not shown` : "");

/** Join the `first` items of `all`, and count the rest. */
export const listed = (first, all, separator = ", ") => (all > first.length ? [...first, `${whole(all - first.length)} more`] : first).join(separator);

/** Return a duration in milliseconds with its unit, short enough for a table. */
export function duration(ms) {
  if (ms == null) return "–";
  if (ms < 10) return `${fixed(ms, 1)} ms`;
  return ms < 1000 ? `${Math.round(ms)} ms` : `${fixed(ms / 1000, 1)} s`;
}

/** Return a long duration roughly, in one unit. */
export function span(ms) {
  const seconds = Math.round(ms / 1000);
  if (seconds < 90) return `${seconds} s`;
  if (seconds < 5400) return `${Math.round(seconds / 60)} min`;
  return seconds < 129600 ? `${Math.round(seconds / 3600)} h` : `${whole(seconds / 86400)} days`;
}

/** Return how long ago something was. A steady value stays "now" from one poll to the next. */
export const ago = (ms) => (ms < 3000 ? "now" : `${span(ms)} ago`);

export function bytes(number) {
  if (number < 1024) return count(number, "byte");
  return number < 1048576 ? `${fixed(number / 1024, 1)} KiB` : `${fixed(number / 1048576, 1)} MiB`;
}

/** Compare names, so that r2 comes before r10. */
export const byName = new Intl.Collator("en", { numeric: true }).compare;

/** Join names for a sentence, and abbreviate a long list with "and N more". */
export function names(list, most = 4) {
  const shown = list.slice(0, list.length > most ? most - 1 : most);
  if (shown.length < list.length) shown.push(`${list.length - shown.length} more`);
  const last = shown.pop() ?? "";
  return shown.length ? `${shown.join(", ")} and ${last}` : last;
}

/** Merge the items that have the same `key(item)`. Each result has the `devices` of all. */
export function byDevices(items, key) {
  return [...Map.groupBy(items, key).values()].map((group) => ({ ...group[0], devices: group.map(({ device }) => device).sort(byName) }));
}

/** Return "6 × pallet and 1 × person" for a list of objects, the most frequent kind first, and then by name. */
export function tally(objects, kindOf = ({ kind }) => kind) {
  const numbers = [...Map.groupBy(objects, kindOf)].map(([kind, all]) => [kind, all.length]);
  return names(numbers.sort().sort(([, a], [, b]) => b - a).map(([kind, number]) => `${whole(number)} × ${kind}`), 3);
}
