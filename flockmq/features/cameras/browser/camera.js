// The dialog of one camera: its live view, the tools that draw into it, and the resulting lines for device.toml.

import { Calibrating } from "./calibrating.js";
import { h, show, tally, write, writeProse } from "../../http/page/browser/dom.js";
import { Editor } from "./editor.js";
import { ask } from "../../http/page/browser/feed.js";
import { CameraSaving } from "./camera_saving.js";
import { CameraView, shapesOf } from "./view.js";

const EVERY_MS = { own: 100, other: 200 }; // frames of other devices cross the mesh
const CHECK_MS = 150; // the pause in typing after which the device checks the drawing
const HINTS = {
  zone: "Click the corners of the area in which feet count, then the first corner again.",
  line: "Click both ends. Crossing in the arrow's direction counts as in.",
  mask: "Click the corners of the area to hide, then the first corner again.",
  floor: "Click four or more points on the floor, ideally nine, far apart, and enter where each is.",
  movingFloor: "Click four or more points on the floor, far apart. This camera moves, so measure each from its robot: x ahead, y to the left.",
  chosen: "Drag a point or the whole shape. Drag a small dot to add a point; Delete removes one.",
  none: "Choose what to draw, or click a shape to change it.",
};

export class CameraDialog {
  constructor(dialog, fleet) {
    this.saving = new CameraSaving(dialog.querySelector(".saving"), fleet);
    this.calibrating = new Calibrating(dialog.querySelector(".calibrating"), (proposal) => {
      this.proposal = proposal;
      this.editor.load({ ...geometryOf(this.editor.shapes), floor: proposal.floor });
    });
    [this.dialog, this.fleet] = [dialog, fleet];
    for (const name of ["stage", "about", "hint", "shapes", "fit", "toml", "verdict", "copy", "undo", "reset", "hold", "files"]) this[name] = dialog.querySelector(`.${name}`);
    this.tools = [...dialog.querySelectorAll("[data-tool]")];
    this.editors = new Map(); // by camera, so that a drawing survives the dialog
    for (const button of this.tools) button.onclick = () => this.editor.use(this.editor.tool === button.dataset.tool ? null : button.dataset.tool);
    this.undo.onclick = () => this.editor.undo();
    this.reset.onclick = () => this.editor.load(this.editor.view.seen.geometry);
    this.hold.onclick = () => this.watch(!this.editor.view.watching);
    this.copy.onclick = () => this.copyLines();
    dialog.addEventListener("close", () => dialog.open || this.watch(false));
    document.addEventListener("keydown", (event) => { // a removed or disabled button leaves the focus outside the dialog
      if (!dialog.open) return;
      const isTyping = event.target.matches("input");
      if (isTyping && (event.key === "Enter" || event.key === "Escape")) this.editor.view.element.focus();
      else if (isTyping || !this.editor.key(event)) return;
      event.preventDefault();
    });
  }

  /** Show `camera`: a device, a sensor, and whether the device is that of this page. */
  open(camera) {
    const key = `${camera.device}/${camera.sensor}`;
    if (!this.editors.has(key)) this.editors.set(key, this.editorOf(camera));
    this.editor?.view.watch(false);
    [this.camera, this.editor] = [camera, this.editors.get(key)];
    write(this.dialog.querySelector("h2"), `${camera.sensor} of ${camera.device}`);
    write(this.about, "");
    this.saving.open(camera);
    this.calibrating.open(camera, this.fleet.reader.acts);
    this.stage.replaceChildren(this.editor.view.element);
    this.dialog.showModal();
    this.watch(true);
    this.editor.use(null);
  }

  editorOf(camera) {
    const view = new CameraView(camera, camera.own ? EVERY_MS.own : EVERY_MS.other);
    const editor = new Editor(view, (made) => this.update(made));
    let loaded = "";
    view.onFrame = ({ geometry, objects, fault }) => {
      write(this.about, tally(objects.filter(({ lost }) => !lost)) || (fault ? "" : "nothing in sight"));
      this.saving.show(view.seen);
      this.calibrating.show(view.seen);
      write(this.files, view.seen.config_files);
      const now = JSON.stringify(geometry);
      if (now !== loaded) editor.load(geometry); // the first frame, or the camera has other settings
      loaded = now;
    };
    return editor;
  }

  watch(isWatched) {
    this.editor.view.watch(isWatched);
    this.hold.setAttribute("aria-pressed", !isWatched);
  }

  /** Show the state of the editor, and move the focus to the first field of the shape that was just `made`. */
  update(made) {
    const { editor } = this;
    const { shapes, tool, chosen, view } = editor;
    for (const button of this.tools) button.setAttribute("aria-pressed", button.dataset.tool === tool);
    for (const button of [...this.tools, this.reset]) button.disabled = !view.seen;
    this.undo.disabled = !editor.history.length && !editor.draft.length;
    const hint = tool === "floor" && view.seen?.moves ? "movingFloor" : tool;
    write(this.hint, HINTS[hint ?? (chosen && chosen.type !== "floor" ? "chosen" : "none")]);
    show(this.shapes, shapes, (shape) => shape, (shape) => this.row(shape), (row, shape) => {
      row.classList.toggle("chosen", shape === chosen);
      const number = shapes.filter(({ type }) => type === shape.type).indexOf(shape) + 1;
      write(row.firstChild, shape.name == null ? `${shape.type} ${number}` : shape.type);
    });
    const field = this.shapes.known.get(made)?.querySelector("input");
    field?.focus();
    field?.select();
    clearTimeout(this.timer);
    this.copy.disabled = true;
    this.saving.offer();
    const mine = setTimeout(async () => {
      const answer = await settingsOf(shapes, view);
      if (mine === this.timer) this.showSettings(answer);
    }, CHECK_MS);
    this.timer = mine;
  }

  row(shape) {
    const { editor } = this;
    const field = (props, take) => h("input", { autocomplete: "off", ...props, oninput: ({ target }) => {
      take(target);
      editor.changed();
    } });
    const rename = (input) => {
      const { selectionStart: at } = input;
      input.value = shape.name = input.value.toLowerCase().replaceAll(" ", "-");
      input.setSelectionRange(at, at);
    };
    const metres = (value, axis) => field({ type: "number", step: "any", value, placeholder: `${"xy"[axis]} in m`, "aria-label": `${"xy"[axis]} in metres` }, (input) => (shape.metres[axis] = input.value === "" ? null : input.valueAsNumber));
    return h("li", { class: shape.type, onfocusin: () => editor.chosen !== shape && editor.choose(shape) },
      h("button", { class: "plain", onclick: () => editor.choose(shape) }),
      shape.name != null && field({ value: shape.name, maxlength: 32, spellcheck: "false", "aria-label": `Name of the ${shape.type}` }, rename),
      ...(shape.metres ?? []).map(metres),
      shape.type === "line" && h("button", { text: "⇅", title: "Swap in and out", "aria-label": "Swap in and out", onclick: () => editor.reverse(shape) }),
      h("button", { text: "✕", title: "Remove", "aria-label": `Remove the ${shape.type}`, onclick: () => editor.remove(shape, null) }));
  }

  showSettings({ toml = "", grid = [], fit = "", problem }) {
    const { editor, camera } = this;
    const running = editor.view.seen && shapesOf(editor.view.seen.geometry);
    const isRunning = !running || JSON.stringify(geometryOf(running)) === JSON.stringify(geometryOf(editor.shapes));
    const todo = `This drawing is not active. Without a setting, ${toml ? "put these lines in place of" : "remove"} zones, lines, masks and floor of ${camera.sensor} in ${this.files.textContent}, and restart ${camera.device}.`;
    const drawn = geometryOf(editor.shapes);
    if (JSON.stringify(drawn.floor) === JSON.stringify(this.proposal?.floor) && !isRunning) drawn.delay_ms = this.proposal.delay_ms;
    if (running && !problem) this.saving.offer(drawn, geometryOf(running));
    write(this.fit, fit);
    write(this.toml, toml && "delay_ms" in drawn ? `${toml}delay_ms = ${drawn.delay_ms}\n` : toml);
    writeProse(this.verdict, problem ?? (isRunning ? toml && "The camera runs with these lines." : todo));
    write(this.copy, "Copy");
    this.verdict.classList.toggle("bad", Boolean(problem));
    this.copy.disabled = !toml;
    editor.grid = grid;
    editor.view.draw();
  }

  copyLines() {
    getSelection().selectAllChildren(this.toml);
    if (document.execCommand("copy")) write(this.copy, "Copied"); // navigator.clipboard would need HTTPS
  }
}

/** Return shapes as a camera's options. */
function geometryOf(shapes) {
  const all = (wanted) => shapes.filter(({ type }) => type === wanted);
  const named = (type) => Object.fromEntries(all(type).map(({ name, points }) => [name, points]));
  return { zones: named("zone"), lines: named("line"), masks: all("mask").map(({ points }) => points), floor: all("floor").map(({ points, metres }) => [...points[0], ...metres]) };
}

/** Return the device's answer about shapes: `toml` and the floor's `grid`, or a `problem`. */
async function settingsOf(shapes, { seen, element }) {
  const twice = shapes.find((shape, at) => shape.name && shapes.slice(0, at).some(({ type, name }) => type === shape.type && name === shape.name));
  if (twice) return { problem: `Two ${twice.type}s are called ${twice.name}; rename one.` };
  const geometry = geometryOf(shapes);
  const open = geometry.floor.findIndex((pair) => pair.includes(null));
  if (open >= 0) return { problem: `Enter x and y of floor point ${open + 1}, in metres.` };
  return ask("camera-settings", { ...geometry, lens: seen?.geometry.lens, aspect: element.clientWidth / element.clientHeight || null }).catch((error) => ({ problem: error.message }));
}
