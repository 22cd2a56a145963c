// Keeps old answers from looking current: ages count on, and a panel whose answer is overdue says how old it is.
// An answer is dated by its request, since it may have been on its way for long.

import { ago, span, write } from "./dom.js";

const OVERDUE_MS = 5000; // as long as the live feed may be silent

/** Write how long ago a time of the browser's clock was, and keep that true. Without a time, write `otherwise`. */
export function writeAge(element, at, otherwise = "") {
  element.at = at;
  element.classList.toggle("ageing", at != null);
  write(element, at == null ? otherwise : ago(Date.now() - at));
}

/** Note that a panel shows the answer to a request from `askedAt`, and that it asks every `everyMs`. */
export function renewed(panel, askedAt, everyMs) {
  const age = Date.now() - askedAt;
  Object.assign(panel, { askedAt, everyMs });
  panel.querySelector("h2")?.setAttribute("data-overdue", age > everyMs + OVERDUE_MS ? ` as of ${span(age)} ago` : "");
}

/** Bring all ages on the page up to date. */
export function countOn() {
  for (const element of document.querySelectorAll(".ageing")) writeAge(element, element.at);
  for (const panel of document.querySelectorAll(".panel")) if (panel.askedAt) renewed(panel, panel.askedAt, panel.everyMs);
}
