// Polls the agent, and shows its answer or the fact that there is none.

import { showActions } from "./actions.js";
import { byId, el, printable, show, status } from "./dom.js";
import { duration, time } from "./format.js";
import { showMembers } from "./members.js";
import { showProblems, showVerdict } from "./problems.js";
import { showSummary } from "./summary.js";
import { showTimeline } from "./timeline.js";
import { showTopology } from "./topology.js";
/** @import {State} from "./types.js" */

const POLL_MS = 1000;

/** The time without an answer from which the data is stale. The agent waits up to 2.5 s for other members. */
const STALE_MS = 6000;

/** @type {?{state: State, receivedAt: number}} */
let last = null;
/** @type {?string} Why the last request failed. */
let failure = null;

/**
 * @param {State} state
 * @param {number} seconds
 */
function showStale(state, seconds) {
  const others = state.members.filter((member) => member.name !== state.served_by);
  const links = others.flatMap(({ name, dashboard }) => (dashboard ? [" ", el("a", { href: dashboard }, name)] : []));
  showVerdict("unknown", "Stale data", `${state.served_by} does not answer`, [
    el("li", "", `The page shows the cluster at ${time(state.now)}, ${duration(seconds)} ago, and keeps trying.`),
    ...(links.length > 0 ? [el("li", "", "Open the dashboard of another member:", ...links)] : []),
  ]);
}

function render() {
  if (!last) {
    if (failure) showVerdict("unknown", "No data", failure, []);
    return;
  }
  const { state, receivedAt } = last;
  // The wall clock also advances while the computer sleeps.
  const silence = Date.now() - receivedAt;
  const isStale = failure !== null || silence > STALE_MS;
  const age = (silence + state.age_ms) / 1000;
  if (isStale) showStale(state, age);
  document.title = printable(`${isStale ? "Stale data" : showProblems(state)} · ${state.scope} · Primacy`);
  document.body.classList.toggle("stale", isStale);
  show("scope", state.scope);
  show("freshness", isStale ? status("unknown", `Stale for ${duration(age)}`) : status("ok", `Live from ${state.served_by}`));
  show("version", `Primacy ${state.version} on ${state.served_by}`);
  byId("panels", HTMLElement).hidden = false;
  showActions(isStale ? null : state);
  for (const panel of [showSummary, showTopology, showMembers, showTimeline]) panel(state);
}

async function poll() {
  try {
    const response = await fetch("ui/state", { signal: AbortSignal.timeout(2 * STALE_MS) });
    if (!response.ok) throw new Error(`HTTP ${response.status}`);
    last = { state: await response.json(), receivedAt: Date.now() };
    failure = null;
  } catch (error) {
    failure = `The request to the agent failed: ${error instanceof Error ? error.message : "unknown error"}`;
  }
  setTimeout(poll, POLL_MS);
  render();
}

/** Follows the system's color scheme until the reader chooses the other one. */
function setUpTheme() {
  const root = document.documentElement;
  byId("theme", HTMLButtonElement).addEventListener("click", () => {
    const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
    root.dataset["theme"] = (root.dataset["theme"] ?? system) === "dark" ? "light" : "dark";
    localStorage.setItem("primacy-theme", root.dataset["theme"]);
  });
  try {
    const chosen = localStorage.getItem("primacy-theme");
    if (chosen) root.dataset["theme"] = chosen;
  } catch {
    // The browser blocks storage, so the choice lasts only until the page is closed.
  }
}

setUpTheme();
setInterval(render, POLL_MS);
void poll();
