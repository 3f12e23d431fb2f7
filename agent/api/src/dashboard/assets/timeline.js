// The leader changes, with their causes and losses.

import { el, icon, show, status } from "./dom.js";
import { bytes, capitalize, plural, time } from "./format.js";
/** @import {Change, Level, LossReport, State} from "./types.js" */

/** @type {Map<?string, (from: string) => string>} The former leader's own account. */
const REASONS = new Map([
  ["requested", (from) => `${from} handed over on request.`],
  ["disk_full", (from) => `The disk of ${from} was full.`],
  ["postgres_hung", (from) => `PostgreSQL on ${from} stopped responding.`],
  ["postgres_failed", (from) => `PostgreSQL failed on ${from}.`],
  ["address_lost", (from) => `${from} could not be reached at its address.`],
  ["storage_failed", (from) => `A volume of ${from} was read-only or returned errors.`],
  ["cut_off", (from) => `${from} could not reach the store.`],
  ["primary_unfit", (from) => `${from} would have answered wrongly.`],
  ["lease_not_renewed", (from) => `${from} could not renew its lease.`],
]);

/** @type {Map<?string, (from: string) => string>} The new leader's observation. */
const TRIGGERS = new Map([
  ["expired", (from) => `${from} stopped sending heartbeats, and its lease expired.`],
  ["unresponsive", (from) => `${from} stopped sending heartbeats, and failed a direct probe.`],
  ["released", (from) => `${from} released its lease.`],
]);

/** @param {Change} change */
function cause(change) {
  const explain = REASONS.get(change.reason) ?? TRIGGERS.get(change.trigger);
  const forced = change.cause === "manual failover" ? " An operator forced the promotion." : "";
  if (change.cause === "recovery") return "An operator recovered the cluster from this member.";
  if (change.cause === "upgrade") return "An operator upgraded PostgreSQL to a later major version.";
  if (change.cause === "restore") return "An operator restored the cluster from a backup.";
  if (explain) return explain(change.from ?? "the former leader") + forced;
  if (change.cause === "leader returned") return "The last leader was elected again.";
  return forced.trim() || "Cause unknown: it was not recorded.";
}

/**
 * @param {Change} change
 * @returns {[Level, string]}
 */
function loss(change) {
  // Reports of several members cover the same WAL, so they are not added up.
  const most = Math.max(0, ...change.reports.map((report) => report.transactions));
  // The report of a standby covers only the WAL that had reached it.
  const bound = change.reports.some((report) => report.member === change.from) ? "" : "At least ";
  switch (change.loss) {
    case "lost":
      return ["critical", `${bound}${plural(most, "transaction")} lost`];
    case "unacknowledged":
      return ["warning", `${bound}${plural(most, "unreplicated commit")} discarded`];
    case "none":
      return ["ok", "No commit lost"];
    case "none_acknowledged":
      return ["ok", "No synchronous commit lost"];
    case "same_data":
      return ["ok", "Same data directory"];
    case "standby_cluster":
      return ["info", "Read-only cluster, no commits to lose"];
    case "unknown":
      return ["unknown", `Loss unknown: no report from ${change.from ?? "the former primary"}`];
  }
}

/** @param {LossReport} report */
function details(report) {
  const summary = el("summary", "", `${report.member} discarded ${bytes(report.bytes)} of WAL`);
  return el("details", "", summary, el("p", "", `${report.text}.`));
}

/** @param {Change} change */
function entry(change) {
  const to = el("bdi", "", change.to ?? "unknown");
  if (change.cause === "bootstrap") {
    return el("li", "", el("h3", "", "First leader", el("span", "path", to)), el("p", "muted", `Timeline ${change.timeline}`));
  }
  const path = el("span", "path", el("bdi", "", change.from ?? "unknown"), icon("arrow"), el("span", "hidden", " to "), to);
  const where = change.timeline !== null && `Timeline ${change.timeline} at ${change.lsn}`;
  return el(
    "li",
    change.cause?.endsWith("failover") ? "failover" : "",
    el("h3", "", capitalize(change.cause ?? "leader change"), path),
    el("p", "muted", change.at ? time(change.at) : "Time unknown"),
    el("p", "", cause(change)),
    el("p", "loss", status(...loss(change))),
    ...change.reports.map(details),
    el("p", "muted", where),
  );
}

/** @param {State} state */
export function showTimeline(state) {
  const others = state.other_losses.map((report) => {
    const loss = status(report.transactions > 0 ? "critical" : "ok", `${plural(report.transactions, "transaction")} discarded`);
    const title = el("h3", "", "Diverged WAL", el("span", "path", el("bdi", "", report.member)));
    return el("li", "", title, el("p", "muted", time(report.at)), el("p", "loss", loss), details(report));
  });
  const entries = [...state.changes.map(entry), ...others];
  show("timeline", entries.length > 0 ? el("ol", "", ...entries) : el("p", "muted", "No leader change is known."));
}
