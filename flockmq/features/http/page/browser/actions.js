// Runs what a user has asked for, once, and shows the outcome.

import { writeProse } from "./dom.js";

const DOUBLE_CLICK_MS = 500; // the default of Windows and macOS

/** Return a handler for a button or a form that ignores the rest of a double click, and clicks while `work` runs. */
export function once(work) {
  let isBusy = false;
  return async (event) => {
    event.preventDefault();
    if (isBusy) return;
    const button = event.submitter ?? event.currentTarget;
    button.ariaDisabled = isBusy = true;
    await Promise.allSettled([work(), new Promise((done) => setTimeout(done, DOUBLE_CLICK_MS))]);
    button.ariaDisabled = isBusy = false;
  };
}

/** Show `waiting` in the element `result`, and then the text that `work` returns, or its error. */
export async function report(result, waiting, work) {
  const say = (level, text) => {
    result.className = level;
    writeProse(result, text);
  };
  say("", waiting);
  try {
    say("good", await work());
  } catch (error) {
    say("bad", error.message);
  }
}
