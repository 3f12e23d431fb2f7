// Switchover, pause and resume. Each needs a confirmation in the dialog, which also shows the agent's answer.

import { byId, el, show, status } from "./dom.js";
import { bytes, joined } from "./format.js";
import { condition, role } from "./members.js";
/** @import {Level, State} from "./types.js" */

/**
 * @typedef {object} Action
 * @property {string} title
 * @property {string} effect
 * @property {string} verb The label of the confirming button.
 * @property {string} [fields] The ID of the dialog's fields for this action.
 * @property {() => [method: string, path: string, body: object]} request
 * @property {string} [done] The message for a success, in place of the response.
 */

/** Longer than the 20 s for which an agent waits for the outcome of a switchover. */
const TIMEOUT_MS = 30000;

const dialog = byId("dialog", HTMLDialogElement);
const form = byId("form", HTMLFormElement);
const confirm = byId("confirm", HTMLButtonElement);
const cancel = byId("cancel", HTMLButtonElement);
const candidate = byId("candidate", HTMLSelectElement);
const [user, password] = [byId("user", HTMLInputElement), byId("password", HTMLInputElement)];
const login = byId("login", HTMLFieldSetElement);
const [switchButton, pauseButton] = [byId("switchover", HTMLButtonElement), byId("pause", HTMLButtonElement)];

/** @type {?State} */
let latest = null;
/** @type {?Action} */
let opened = null;

/**
 * The request names the leader that the dialog has shown, so the agent refuses it if the leader has changed since.
 * @param {State} state
 * @returns {Action}
 */
function switchover({ leader, members, maintenance }) {
  const options = members.filter((member) => member.name !== leader).map((member) => {
    const lag = member.replay_lag !== null && `lag ${bytes(member.replay_lag)}`;
    return el("option", { value: member.name }, joined(member.name, role(member), condition(member)[1], lag));
  });
  // In maintenance mode, the agents do not choose.
  const best = el("option", {}, "The best standby");
  best.setAttribute("value", "");
  candidate.replaceChildren(...(maintenance ? options : [best, ...options]));
  return {
    title: `Switch over from ${leader}?`,
    effect: `${leader} hands its role to a standby. On a primary, this ends all sessions and interrupts writes briefly. No commit is lost.`,
    verb: "Switch over",
    fields: "switchover-fields",
    request: () => ["POST", "switchover", { leader, candidate: candidate.value || null }],
  };
}

/**
 * @param {State} state
 * @returns {Action}
 */
function pause(state) {
  const request = () => {
    const minutes = Number(byId("minutes", HTMLSelectElement).value);
    // The end is compared with the members' clocks, so it is not taken from the browser's.
    const until = minutes > 0 ? new Date((latest ?? state).now + minutes * 60000).toISOString() : null;
    return { pause: true, pause_until: until, pause_reason: byId("reason", HTMLInputElement).value || null };
  };
  return {
    title: "Pause automatic failover?",
    effect: "In maintenance mode, the agents do not fail over, and do not start, stop or fence PostgreSQL.",
    verb: "Pause",
    fields: "pause-fields",
    request: () => ["PATCH", "config", request()],
    done: "Maintenance mode is on.",
  };
}

/** @type {Action} */
const RESUME = {
  title: "Resume automatic failover?",
  effect: "The agents manage PostgreSQL again. They start it where it is stopped, and fail over if the primary is down.",
  verb: "Resume",
  request: () => ["PATCH", "config", { pause: null }],
  done: "Maintenance mode is off.",
};

/**
 * @param {Action} action
 * @param {State} state
 */
function open(action, state) {
  opened = action;
  form.reset();
  show("dialog-title", action.title);
  show("dialog-effect", `Cluster ${state.scope}: `, action.effect);
  show("confirm", action.verb);
  show("cancel", "Cancel");
  show("outcome");
  for (const id of ["switchover-fields", "pause-fields"]) byId(id, HTMLElement).hidden = id !== action.fields;
  login.hidden = login.disabled = !state.needs_password;
  confirm.hidden = confirm.disabled = false;
  dialog.showModal();
}

/**
 * @param {Action} action
 * @returns {Promise<[Level, string]>}
 */
async function send(action) {
  const [method, path, body] = action.request();
  const headers = new Headers({ "Content-Type": "application/json", "X-Requested-With": "primacy" });
  if (!login.disabled) {
    const utf8 = new TextEncoder().encode(`${user.value}:${password.value}`);
    headers.set("Authorization", `Basic ${btoa(String.fromCharCode(...utf8))}`);
  }
  try {
    const signal = AbortSignal.timeout(TIMEOUT_MS);
    const response = await fetch(path, { method, headers, body: JSON.stringify(body), signal });
    const text = await response.text();
    if (response.ok) return ["ok", action.done ?? text];
    if (response.status === 401) return ["critical", "The user name or password is wrong. Nothing was changed."];
    return ["critical", `${text || response.statusText} (HTTP ${response.status})`];
  } catch {
    return ["warning", "No response. The request may have taken effect; check the cluster before you repeat it."];
  }
}

/** @param {Action} action */
async function submit(action) {
  confirm.disabled = true;
  show("cancel", "Close");
  show("outcome", status("info", "Waiting for the agent. Closing this dialog does not cancel the request."));
  const [level, text] = await send(action);
  if (opened !== action) return;
  show("outcome", status(level, text));
  password.value = "";
  confirm.hidden = confirm.disabled = level === "ok";
  if (level === "ok") form.querySelectorAll("fieldset").forEach((fields) => (fields.hidden = true));
  (level === "ok" || login.disabled ? cancel : password).focus();
}

/**
 * Enables the buttons that apply.
 * @param {?State} state `null` while the data is stale.
 */
export function showActions(state) {
  latest = state;
  switchButton.disabled = !state?.leader || state.members.length < 2;
  pauseButton.disabled = !state;
  if (!state) return;
  switchButton.hidden = pauseButton.hidden = state.read_only;
  show("pause", state.maintenance ? "Resume failover…" : "Pause failover…");
}

switchButton.addEventListener("click", () => latest && open(switchover(latest), latest));
pauseButton.addEventListener("click", () => latest && open(latest.maintenance ? { ...RESUME } : pause(latest), latest));
cancel.addEventListener("click", () => dialog.close());
dialog.addEventListener("close", () => {
  if (dialog.open) return;
  opened = null;
  password.value = "";
});
form.addEventListener("submit", (event) => {
  event.preventDefault();
  if (opened && !confirm.disabled) void submit(opened);
});
