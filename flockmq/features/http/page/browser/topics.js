// The tree of topics. Branches and values are polled while they are visible; searches run on the device.

import { writeAge } from "./ages.js";
import { bytes, count, h, names, show, sign, whole, write } from "./dom.js";
import { ask } from "./feed.js";
import { Searchable } from "./polled.js";

const ROWS = 100;
const BRANCHES_MAX = 32; // the server's limit per query, with the root
const DEPTH_MAX = 20; // deeper JSON is not indented further, which would fill the panel with spaces
const EVERY_MS = 1000;

export class Topics extends Searchable {
  constructor(section, onPublish) {
    super(section, "topics", EVERY_MS, ROWS);
    this.tree = section.querySelector("#tree");
    this.value = section.querySelector("#value");
    this.onPublish = onPublish;
    this.acts = false;
    this.open = new Set();
    this.topic = null;
    this.root = this.tree.appendChild(h("ul", { "aria-label": "Topics" }));
    this.tree.addEventListener("keydown", (event) => this.move(event));
    this.tree.addEventListener("focusin", ({ target }) => this.stop(target));
  }

  question() {
    const find = this.search.value.trim();
    return find ? { find, rows: this.rows } : { below: ["", ...this.open], rows: this.rows };
  }

  async draw(levels, _askedAt, { find = "", below }) {
    if (find === this.search.value.trim()) this.drawTree(levels, below);
    if (this.topic !== null) await this.load();
  }

  drawTree(levels, below) {
    const [{ all, full }] = levels;
    const left = full ? "; the list is full, so the topics that have been idle longest are not shown" : "";
    write(this.about, `${count(all, "topic")}${left}`);
    this.branches = new Map(below?.map((prefix, at) => [prefix, levels[at]]));
    this.fill(this.root, "", levels[0]);
    if (!this.tabStop?.offsetParent) this.stop(this.tree.querySelector("button"));
  }

  /** Make one row the only tab stop; the arrow keys lead to the others. */
  stop(button) {
    if (this.tabStop) this.tabStop.tabIndex = -1;
    this.tabStop = button;
    button.tabIndex = 0;
  }

  /** Show one level, and those below it that are open. */
  fill(list, prefix, { rows, more }) {
    const items = rows.map((row) => ({ ...row, path: prefix + row.name, isBranch: row.topics != null }));
    if (more) items.push({ path: `${prefix}\0more`, more });
    else if (!items.length) items.push({ path: "\0none" });
    show(list, items, ({ path, isBranch }) => `${isBranch}${path}`, (item) => this.make(item), (element, item) => {
      const [button, name, about, below] = element.parts;
      if (item.more) return this.offerMore(button, item.more);
      if (item.path === "\0none") return write(button, "No topic matches.");
      write(name, item.name || "(empty)");
      if (!item.isBranch) {
        write(about, item.text ?? `${bytes(item.bytes ?? 0)} of binary data`);
        button.setAttribute("aria-current", item.path === this.topic);
        return;
      }
      write(about, whole(item.topics));
      const level = this.open.has(item.path) && this.branches.get(item.path);
      button.setAttribute("aria-expanded", this.open.has(item.path));
      below.hidden = !level;
      if (level) this.fill(below, item.path, level);
    });
  }

  make({ path, isBranch, more, name: given }) {
    const [name, about, below] = [h("span", { class: "name" }), h("span", { class: "about" }), h("ul", { hidden: true })];
    const button = given === undefined
      ? h("button", { class: "row more", tabindex: -1, disabled: !more, onclick: () => this.showMore(3) })
      : h("button", { class: isBranch ? "row branch" : "row", tabindex: -1, onclick: () => (isBranch ? this.toggle(path) : this.choose(path)) }, isBranch && sign("fold"), name, about);
    const element = h("li", {}, button, isBranch && below);
    element.parts = [button, name, about, below];
    return element;
  }

  toggle(path) {
    if (!this.open.delete(path)) this.open.add(path);
    if (this.open.size >= BRANCHES_MAX) this.open.delete([...this.open].find((other) => !path.startsWith(other)) ?? path); // the oldest, unless it leads here
    this.refresh();
  }

  choose(topic) {
    this.topic = topic;
    this.isWhole = false;
    this.shown = null;
    this.refresh();
  }

  /** Search for topics, on behalf of a link in another panel. */
  find(text) {
    this.search.value = text;
    this.search.scrollIntoView({ block: "center" });
    this.search.focus();
    this.refresh();
  }

  /** Move with the arrow keys, as in other trees. */
  move(event) {
    const buttons = [...this.tree.querySelectorAll("button:not([disabled])")].filter((one) => one.offsetParent);
    const at = buttons.indexOf(event.target);
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    const isOpen = event.target.getAttribute("aria-expanded");
    if (step) buttons[at + step]?.focus();
    else if ((event.key === "ArrowRight" && isOpen === "false") || (event.key === "ArrowLeft" && isOpen === "true")) event.target.click();
    else return;
    event.preventDefault();
  }

  async load() {
    const [topic, askedAt] = [this.topic, Date.now()];
    const value = await ask("value", { topic, whole: this.isWhole });
    if (topic !== this.topic) return;
    const content = value?.text ?? value?.hex;
    if (this.shown?.topic !== topic) this.frame(topic);
    const { about, text, rest, publish } = this.shown;
    publish.hidden = !(this.acts && value?.publishOn);
    const selection = getSelection(); // a value that is being read or copied stays
    if (!selection.isCollapsed && text.contains(selection.anchorNode) && content !== this.shown.content) return write(about, "This value has changed. Clear the selection to see it.");
    if (!value) {
      write(about, "This topic has no value any more.");
      write(text, "");
      this.shown.content = null;
      rest.hidden = true;
      return;
    }
    const when = h("span");
    writeAge(when, value.age == null ? null : askedAt - value.age, "before the dashboard was opened");
    about.replaceChildren([bytes(value.bytes), sender(value)].filter(Boolean).join(" · "), " · ", when, value.retained ? " · retained" : value.stillRetained ? ` · still retained: ${value.stillRetained}` : "");
    if (this.shown.content !== content) {
      this.shown.content = content;
      write(text, value.text == null ? hexadecimal(content) : readable(content));
    }
    const shown = value.text == null ? content.length / 2 : new Blob([content]).size;
    rest.hidden = shown >= value.bytes;
    write(rest.firstChild, `Only the first ${bytes(shown)} of ${bytes(value.bytes)} are shown. `);
    rest.lastChild.hidden = value.text == null;
  }

  frame(topic) {
    const whole = h("button", { class: "small", text: "Show all", onclick: () => {
      this.isWhole = true;
      this.refresh();
    } });
    const publish = h("button", { class: "small", text: "Publish…", onclick: () => this.publish(topic) });
    this.shown = { topic, about: h("p", { class: "soft" }), text: h("pre", { tabindex: "0" }), rest: h("p", { hidden: true }, h("span"), whole), publish };
    this.value.replaceChildren(h("h3", { text: topic }), this.shown.about, this.shown.rest, this.shown.text, publish);
    requestAnimationFrame(() => this.value.scrollIntoView({ block: "nearest" })); // once filled; a phone has it below the tree
  }

  /** Offer the whole value for publishing, even if only its beginning is shown. A merged value offers an addition. */
  async publish(topic) {
    try {
      const { text, retained, publishOn = topic } = (await ask("value", { topic, whole: true })) ?? {};
      this.onPublish(publishOn !== topic ? { topic: publishOn } : { topic, payload: text, retained: retained && text != null }); // an empty retained payload would delete the binary value
    } catch (error) {
      write(this.about, error.message);
    }
  }
}

/** Describe the sender of a value: the device, and those of its clients that use the topic. */
const sender = ({ origin, clients }) => [origin && `from ${origin}`, clients.length && `by ${names(clients)}`].filter(Boolean).join(", ");

/** Indent JSON, and leave all other text as it is. Only white space changes, so 1.0 stays 1.0. */
function readable(text) {
  if (!/^\s*[[{]/.test(text) || text.length > 100_000) return text;
  try {
    JSON.parse(text);
  } catch {
    return text;
  }
  let depth = 0;
  const line = (change) => {
    depth += change;
    return `\n${"  ".repeat(Math.min(depth, DEPTH_MAX))}`;
  };
  return text.replace(/"(?:\\.|[^"\\])*"|\[\s*]|{\s*}|[[\]{},:]|\s+/g, (token) => {
    if (token === "[" || token === "{") return token + line(1);
    if (token === "]" || token === "}") return line(-1) + token;
    return token === "," ? token + line(0) : token === ":" ? ": " : token.trim();
  });
}

function hexadecimal(content) {
  const lines = ["Binary data, in hexadecimal:", ""];
  for (let at = 0; at < content.length; at += 32) lines.push(content.slice(at, at + 32).replace(/../g, "$& "));
  return lines.join("\n");
}
