// The connection to the device: API requests and the live feed, which is open only while the page is visible.

const CHECK_MS = 1000;
const CHECKS = { connecting: 15, live: 5 }; // checks without a frame until the connection is considered lost; the device sends a frame every second
const SLEPT_MS = 30_000; // a longer gap between two checks means that the computer slept and lost its connections
const LATE_MS = 5000; // a frame that took this much longer than the quickest one is not live
const DRIFT = 0.001; // by how much the rates of two clocks may differ
const RETRY_MS = [500, 1000, 2000, 4000, 8000];
const ANSWER_MS = 20_000; // request timeout; checking a password may take some seconds

const SILENT = "The device is not responding.";

const SITE = new URLSearchParams(location.search).get("site"); // a remote site, or null
const ABOUT = SITE ? `?${new URLSearchParams({ site: SITE })}` : "";

/** Send a request to the device and return its answer. On failure, throw an Error with a readable reason, and the `status` of a refusal. */
export async function ask(path, question = {}, answerMs = ANSWER_MS) {
  const url = new URL(`page/${path}${ABOUT}`, location.href); // a relative URL fails if the page's URL has credentials
  let answer;
  try {
    const signal = AbortSignal.timeout(answerMs);
    answer = await fetch(url, { method: "POST", body: JSON.stringify(question), signal });
  } catch {
    throw new Error(SILENT);
  }
  const { ok, status } = answer;
  if (!ok) {
    const isText = answer.headers.get("Content-Type")?.startsWith("text/plain"); // a proxy sends its errors as HTML
    if (!isText && status >= 502) throw new Error(SILENT);
    const reason = isText && (await answer.text()).trim();
    throw Object.assign(new Error(reason || `The request was refused (${status}).`), { status });
  }
  return answer.status === 204 ? null : answer.json();
}

/** Like `ask`, for a request that changes something. */
export const order = (...request) => ask(...request).catch((error) => {
  throw error.status ? error : new Error(`${SILENT} The outcome is unknown: the request may have taken effect.`);
});

/**
 * Keep the live feed open, reconnecting with back-off.
 *
 * `onFrame(frame, sentAt)` gets each change, `onState(state, words)` the connection state ("live", "late", "wait", "lost" or
 * "refused"), and `onEnter(reader)` the user's identity and rights. A refused login is not repeated.
 */
export function follow({ onEnter, onFrame, onState }) {
  let socket = null;
  let attempts = 0;
  let timer = 0;
  let checking = 0;
  let checked = 0; // time of the last check, by the wall clock, which also runs while the computer sleeps
  let checksLeft = 0;

  async function open() {
    clearTimeout(timer);
    if (document.hidden || socket) return;
    const mine = {}; // stands in for the socket until it exists
    socket = mine;
    try {
      const reader = await ask("enter");
      if (socket !== mine) return;
      onEnter(reader);
      const url = new URL("page/live", location.href);
      url.protocol = url.protocol.replace("http", "ws");
      url.search = new URLSearchParams({ ticket: reader.ticket });
      socket = new WebSocket(url);
    } catch (error) {
      if (socket !== mine) return;
      if ([401, 403].includes(error.status)) onState("refused", error.message); // `socket` stays, so nothing opens again
      else fail(error.message);
      return;
    }
    const live = socket;
    [checked, checksLeft] = [Date.now(), CHECKS.connecting];
    checking = setInterval(check, CHECK_MS);
    let quickest = Infinity;
    live.onmessage = ({ data }) => {
      if (live !== socket) return;
      checksLeft = CHECKS.live;
      attempts = 0;
      const frame = JSON.parse(data);
      const transit = performance.now() * (1 - DRIFT) - frame.now; // plus the unknown offset between the clocks
      quickest = Math.min(quickest, transit);
      onState(transit - quickest > LATE_MS ? "late" : "live");
      onFrame(frame, Date.now() - (transit - quickest));
    };
    live.onclose = () => live === socket && fail(SILENT);
  }

  function fail(reason) {
    close();
    onState("lost", reason);
    timer = setTimeout(open, RETRY_MS[Math.min(attempts++, RETRY_MS.length - 1)]);
  }

  function pause() {
    if (!document.hidden) return;
    close();
    onState("wait");
  }

  function close() {
    clearInterval(checking);
    const old = socket;
    socket = null;
    old?.close?.();
  }

  /** Detect a dead connection. Count checks, not time: a browser too busy to read frames runs no checks either. */
  function check() {
    const slept = Date.now() - checked > SLEPT_MS;
    checked = Date.now();
    if (slept || --checksLeft <= 0) fail(SILENT);
  }

  document.addEventListener("visibilitychange", () => {
    clearTimeout(timer);
    if (!document.hidden) open();
    else timer = setTimeout(pause, 10_000);
  });
  addEventListener("online", open);
  addEventListener("pageshow", open);
  open();
}
