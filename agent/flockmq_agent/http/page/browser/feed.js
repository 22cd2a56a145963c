// Connects to the device. The live feed is open only while somebody can see the page.

const CHECK_MS = 1000;
const CHECKS = { connecting: 15, live: 5 }; // without a frame until the connection counts as lost: the device sends one every second
const SLEPT_MS = 30_000; // between two checks: the computer was asleep, and its connections are gone
const RETRY_MS = [500, 1000, 2000, 4000, 8000];
const ANSWER_MS = 20_000; // a check of a password may take some seconds

const SITE = new URLSearchParams(location.search).get("site"); // another site, or null
const ABOUT = SITE ? `?${new URLSearchParams({ site: SITE })}` : "";

/** Send a request to the device, and return its answer; throws an Error with the reason for people. */
export async function ask(path, question = {}, answerMs = ANSWER_MS) {
  const url = new URL(`page/${path}${ABOUT}`, location.href); // a relative one fails after http://anna:secret@...
  let answer;
  try {
    const signal = AbortSignal.timeout(answerMs);
    answer = await fetch(url, { method: "POST", body: JSON.stringify(question), signal });
  } catch {
    throw new Error("The device does not answer.");
  }
  if (!answer.ok) {
    const reason = (await answer.text()).trim();
    throw new Error(reason || `The device refuses this (${answer.status}).`);
  }
  return answer.status === 204 ? null : answer.json();
}

/**
 * Keeps the live feed open.
 *
 * `onFrame(frame)` gets what has changed, `onState(state, words)` whether the page is up to date: "live", "wait" or
 * "lost", and `onEnter(reader)` who reads and may do what.
 */
export function follow({ onEnter, onFrame, onState }) {
  let socket = null;
  let attempts = 0;
  let timer = 0;
  let checking = 0;
  let checked = 0; // when, by the clock that also runs while the computer sleeps
  let checksLeft = 0;

  async function open() {
    clearTimeout(timer);
    if (document.hidden || socket) return;
    const mine = (socket = {});
    try {
      const reader = await ask("enter");
      if (socket !== mine) return;
      onEnter(reader);
      const url = new URL("page/live", location.href);
      url.protocol = url.protocol.replace("http", "ws");
      url.search = new URLSearchParams({ ticket: reader.ticket });
      socket = new WebSocket(url);
    } catch (error) {
      if (socket === mine) fail(error.message);
      return;
    }
    const live = socket;
    [checked, checksLeft] = [Date.now(), CHECKS.connecting];
    checking = setInterval(check, CHECK_MS);
    live.onmessage = ({ data }) => {
      if (live !== socket) return;
      checksLeft = CHECKS.live;
      attempts = 0;
      onState("live", "Live");
      onFrame(JSON.parse(data));
    };
    live.onclose = () => live === socket && fail("The device does not answer.");
  }

  function fail(reason) {
    close();
    onState("lost", reason);
    timer = setTimeout(open, RETRY_MS[Math.min(attempts++, RETRY_MS.length - 1)]);
  }

  function close() {
    clearInterval(checking);
    const old = socket;
    socket = null;
    old?.close?.();
  }

  /** Count checks instead of time: a browser that is too busy to read frames makes no checks either. */
  function check() {
    const slept = Date.now() - checked > SLEPT_MS;
    checked = Date.now();
    if (slept || --checksLeft <= 0) fail("The device does not answer.");
  }

  document.addEventListener("visibilitychange", () => {
    clearTimeout(timer);
    if (!document.hidden) open();
    else timer = setTimeout(() => document.hidden && (close(), onState("wait", "Paused")), 10_000);
  });
  addEventListener("online", open);
  addEventListener("pageshow", open);
  open();
}
