// The table of members, and the descriptions of a member that the other panels share.

import { el, show, status } from "./dom.js";
import { bytes, capitalize, duration, joined, time } from "./format.js";
/** @import {Level, Member, Progress, State} from "./types.js" */

/** One WAL segment. Members read their positions at slightly different times, so a smaller lag is normal under load. */
const LAG_MAX = 16 * 1024 * 1024;

/** @type {Map<?string, string>} */
const ROLES = new Map([
  ["primary", "Primary"],
  ["standby_leader", "Standby leader"],
  ["leader", "Leader"],
  ["promoted", "Promoting"],
  ["demoted", "Demoting"],
  ["uninitialized", "No data"],
  ["replica", "Standby"],
]);

/** @param {Member} member */
export function role(member) {
  if (member.sync) return member.sync === "quorum_standby" ? "Quorum standby" : "Sync standby";
  return ROLES.get(member.role) ?? "Unknown";
}

/**
 * The member's condition in a few words.
 * @param {Member} member
 * @returns {[Level, string]}
 */
export function condition(member) {
  if (member.source === "none") return ["critical", "Unreachable"];
  if (member.source === "etcd") return ["warning", "No answer"];
  if (member.needs_operator) return ["critical", "Needs an operator"];
  const state = capitalize(member.state ?? "unknown");
  if (member.state !== "running") return [member.progress ? "info" : "warning", state];
  if (member.role === "primary") return ["ok", "Accepts writes"];
  if (member.replay_paused) return ["warning", "Replay paused"];
  if (member.replication_state === "streaming") return ["ok", "Streaming"];
  if (member.replication_state) return [member.from_archive ? "ok" : "info", "Archive recovery"];
  return ["warning", member.role === "replica" || member.role === "standby_leader" ? "Not streaming" : state];
}

/**
 * Whether a standby is more than `LAG_MAX` behind. Lag that is configured, by a delay or by `nostream`, does not count.
 * @param {Member} member
 */
export function isLagging(member) {
  const lag = member.delayed ? member.receive_lag : member.replay_lag;
  return !member.from_archive && (lag ?? 0) > LAG_MAX;
}

/** @param {Progress} progress */
function progressBar(progress) {
  const { done_bytes: done, total_bytes: total, percent, bytes_per_second: rate, eta_seconds: left } = progress;
  const figures = joined(
    percent !== undefined && `${percent} %`,
    done !== undefined && bytes(done) + (total ? ` of ${bytes(total)}` : ""),
    progress.lsn && `at ${progress.lsn}`,
    rate !== undefined && `${bytes(rate)}/s`,
    left === undefined ? `for ${duration(progress.seconds)}` : `${duration(left)} left`,
  );
  const what = capitalize(progress.what);
  const bar = el("progress", { max: "100", value: percent?.toString() ?? "", "aria-label": what });
  return el("div", "progress", el("strong", "", what), bar, el("span", "muted", figures));
}

/** @param {Member} member */
function tags(member) {
  const items = Object.entries(member.tags ?? {}).map(([name, value]) => {
    const text = typeof value === "string" ? value : JSON.stringify(value);
    return el("span", "", el("bdi", "", name), ": ", el("bdi", "", text));
  });
  return el("span", "tags", ...items);
}

/**
 * The facts that most members do not have.
 * @param {Member} member
 */
function notes(member) {
  return [
    member.progress && progressBar(member.progress),
    member.pending_restart && status("info", `Restart pending: ${member.pending_restart.join(", ")}`),
    member.scheduled_restart && status("info", `Restart scheduled for ${time(member.scheduled_restart)}`),
    member.delayed && status("info", "Delayed replay"),
  ].filter(Boolean);
}

/**
 * @param {Member} member
 * @param {State} state
 */
function rows(member, state) {
  const leads = member.name === state.leader;
  /** @type {(label: string, text: string | Node, detail?: string | Node) => HTMLElement} */
  const cell = (label, text, detail = "") => el("td", { "data-label": label }, text, el("small", "", detail));
  /** @type {(label: string, lag: ?number, isHigh: boolean) => HTMLElement} */
  const lagCell = (label, lag, isHigh) => {
    if (lag === null) return cell(label, el("span", "muted", leads ? "–" : "unknown"));
    return cell(label, isHigh ? status("warning", bytes(lag)) : bytes(lag));
  };
  const postgres = member.server_version;
  const reported = member.source === "etcd" && `In the store: ${member.replication_state ?? member.state}`;
  const details = notes(member);
  const isHigh = isLagging(member);
  const main = el(
    "tr",
    "",
    el("th", { scope: "row" }, el("bdi", "", member.name), el("small", "", member.address)),
    cell("Role", el("span", leads ? "role leads" : "role", role(member)), tags(member)),
    cell(
      "State",
      status(...condition(member)),
      reported || (postgres ? `PostgreSQL ${Math.floor(postgres / 10000)}.${postgres % 10000}` : ""),
    ),
    cell("Position", member.lsn ?? el("span", "muted", "unknown"), member.timeline ? `Timeline ${member.timeline}` : ""),
    lagCell("Receive lag", member.receive_lag, isHigh && member.delayed),
    lagCell("Replay lag", member.replay_lag, isHigh && !member.delayed),
  );
  const more = details.length > 0 && el("tr", "notes", el("td", { colspan: "6" }, el("div", "", ...details)));
  return el("tbody", { "data-member": member.name }, main, more);
}

/** @param {?string} site */
function siteHeading(site) {
  const label = site === null ? ["No site"] : ["Site ", el("bdi", "", site)];
  return el("tbody", "site", el("tr", "", el("th", { scope: "rowgroup", colspan: "6" }, ...label)));
}

/** @param {State} state */
export function showMembers(state) {
  const columns = ["Member", "Role", "State", "Position", "Receive lag", "Replay lag"];
  const head = el("thead", "", el("tr", "", ...columns.map((column) => el("th", { scope: "col" }, column))));
  const sites = [...new Set(state.members.map((member) => member.site))];
  const groups = sites.sort((a, b) => (a === null ? 1 : b === null ? -1 : a.localeCompare(b))).flatMap((site) => [
    sites.some(Boolean) && siteHeading(site),
    ...state.members.filter((member) => member.site === site).map((member) => rows(member, state)),
  ]);
  show("members", head, ...groups);
}
