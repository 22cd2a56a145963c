// Entry point of the page: connects the live feed to the panels.

import { once } from "./actions.js";
import { countOn } from "./ages.js";
import { Backlogs } from "./backlogs.js";
import { Chosen } from "./chosen.js";
import { Clients } from "./clients.js";
import { h, moment, write } from "./dom.js";
import { follow } from "./feed.js";
import { Fleet } from "./fleet.js";
import { Inputs } from "./inputs.js";
import { Latency } from "./latency.js";
import { Caption, FloorMap } from "./map.js";
import { Mesh } from "./mesh.js";
import { Obstacles } from "./obstacles.js";
import { optionalPanels } from "./optional.js";
import { Devices, Events, Models, Verdict } from "./panels.js";
import { Readings } from "./readings.js";
import { Rules } from "./rules.js";
import { SharedState } from "./shared.js";
import { Sheet } from "./sheet.js";
import { Topics } from "./topics.js";

const FEED = { live: "Live", late: "Delayed", wait: "Paused", lost: "No connection", refused: "Logged out" };
const REVEAL_MS = 3000; // panels are shown after this time even without content; an estimate

const at = (id) => document.getElementById(id);
const fleet = new Fleet();
const sheet = new Sheet(at("sheet"), fleet, {
  findTopics: (text) => topics.find(text),
  findReadings: (device) => readings.filter(device),
  reading: (path) => chosen.known.get(path) ?? readings.known.get(path),
});
const clients = new Clients(at("clients"));
const backlogs = new Backlogs(at("backlogs"));
const inputs = new Inputs(at("inputs"));
const rules = new Rules(at("rules"));
const chosen = new Chosen(at("chosen"), (path) => sheet.showReading(path));
const readings = new Readings(at("readings"), (path) => sheet.showReading(path), chosen);
const topics = new Topics(at("topics"), (message) => sheet.showPublish(message));
const showDevice = (name) => sheet.showDevice(name);
const map = new FloorMap(at("map"), showDevice);
const verdict = new Verdict(at("verdict"));
const optional = optionalPanels.map((create) => create({ at, fleet, map }));

/** The panels, each with the sections that trigger its redraw. Figures are redrawn once a second, to avoid flicker. */
const DEVICE = ["states", "links", "running", "seconds"];
const parts = [
  [{ update: ({ isAlone }) => document.body.classList.toggle("alone", isAlone) }, ["states"]],
  [verdict, [...DEVICE, "models"]],
  [new Caption(at("caption")), ["captions"]],
  ...optional.map((panel) => [panel, panel.needs ?? []]),
  [{ update: (now) => map.isPast || map.update(now) }, ["objects", "observers", "places", "zones", "halls", "scanned", "searched", "states", "agreement", "commands", "resources", "links", "running", "seconds"]],
  [new Mesh(at("mesh"), showDevice), ["states", "links", "seconds"]],
  [new Latency(at("latency")), ["seconds"]],
  [new Obstacles(at("obstacles")), ["obstacles"]],
  [{ update: showObstacles }, ["obstacles", "objects"]],
  [new Models(at("models"), (model) => sheet.showRollback(model)), ["models", "running", "states"]],
  [new Devices(at("devices"), showDevice), DEVICE],
  [inputs, ["running", "decisions"]],
  [new SharedState(at("shared")), ["shared"]],
  [new Events(at("events")), ["events"]],
  [sheet, [...DEVICE, "commands"]],
];

let changed = new Set();
let shownAt = null; // when the newest frame was sent

/** Count the objects, and show the panel of those without a place once there is one. */
function showObstacles(now) {
  verdict.countObjects(now);
  if (now.obstacles.size) at("obstacles").hidden = false;
}

function draw() {
  const now = changed;
  changed = new Set();
  for (const [part, needs] of parts) if (needs.some((name) => now.has(name))) part.update(fleet);
}

function onFrame(frame, sentAt) {
  shownAt = sentAt;
  if (!changed.size) requestAnimationFrame(draw);
  for (const name of fleet.apply(frame)) changed.add(name);
  markStale();
}

/** Say at the edge of the screen, wherever the page is scrolled to, that its data is not current. */
function markStale() {
  const { state } = at("feed").dataset;
  const isOld = shownAt != null && (state !== "live" || fleet.silent != null);
  document.body.classList.toggle("old", isOld);
  if (!isOld) return;
  write(at("stale").firstChild, state === "live" ? `${fleet.reader.other} is lost. This is its last known state.` : `${FEED[state]}. This data is from ${moment(shownAt)}.`);
  at("stale").lastChild.hidden = state !== "refused";
}

/** For a remote site, show its name and explain which actions are unavailable. */
function showOther({ other, site, device }) {
  const [heading, text, back] = at("other").children;
  at("other").hidden = !other;
  document.body.classList.toggle("elsewhere", Boolean(other));
  write(heading, `Site ${other}`);
  write(text, `This is what ${device} of ${site} receives from that site. Images, charts, publishing and rollbacks are on the dashboards of ${other}'s own devices.`);
  write(back, `Back to ${site}`);
}

function onEnter(reader) {
  fleet.reader = reader.other ? { ...reader, site: reader.other, device: "" } : reader;
  for (const panel of optional) panel.enter?.(reader);
  showOther(reader);
  map.enter(reader);
  topics.acts = reader.acts;
  readings.records = chosen.records = reader.records;
  at("place").replaceChildren(h("b", { text: fleet.reader.site }), " as seen by ", h("b", { text: reader.device }));
  const kill = reader.drills.includes("kill") && h("button", { text: "Kill a device…", onclick: () => sheet.showKill() });
  const cut = reader.drills.includes("cut the network") && h("button", { id: "cut", text: "Cut the network", title: "For ten seconds", onclick: once(() => sheet.drill("cut the network")) });
  const publish = reader.acts && h("button", { text: "Publish…", onclick: () => sheet.showPublish() });
  at("actions").replaceChildren(...[kill, cut, publish].filter(Boolean));
  const who = [reader.login && `logged in as ${reader.login}`, !reader.acts && "read only"].filter(Boolean).join(", ");
  if (who) at("actions").append(h("span", { class: "soft", text: who }));
}

/** Reveal all panels together once they have their first content, to avoid layout shifts. */
async function reveal(asked) {
  await Promise.race([Promise.all(asked), new Promise((done) => setTimeout(done, REVEAL_MS))]);
  requestAnimationFrame(() => requestAnimationFrame(() => document.body.classList.remove("loading"))); // after `draw`
}

function onState(state, words) {
  const feed = at("feed");
  if (feed.dataset.state === state) return;
  feed.dataset.state = state;
  write(feed.lastElementChild, FEED[state]);
  markStale();
  const isPaused = state !== "live" && state !== "late";
  topics.pause(isPaused);
  const isElsewhere = Boolean(fleet.reader.other);
  const asked = [readings, chosen, ...optional].map((part) => part.pause?.(isPaused));
  asked.push(...[clients, backlogs, inputs, rules].map((part) => part.pause(isPaused || isElsewhere)));
  if (!isPaused) reveal(asked);
  if (isPaused) document.title = `${state === "wait" ? "" : `⚠ ${FEED[state]} · `}${fleet.reader.site || "flockmq"}`; // otherwise the title would keep the last verdict
  if (isPaused) changed.clear(); // a pending redraw would bring the last verdict back
  if (state === "lost") verdict.say("bad", `No connection to ${fleet.reader.device || "the device"}`, `${words} Trying again.`);
  if (state === "refused") verdict.say("bad", "Log in again", `The device refuses this browser: ${words}.`);
}

at("stale").lastChild.addEventListener("click", () => location.reload());

follow({ onEnter, onFrame, onState });
setInterval(() => {
  countOn();
  sheet.update();
}, 1000);
