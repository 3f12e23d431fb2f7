// The tiles below the verdict.

import { el, show, status } from "./dom.js";
import { ago, bytes, duration, joined, plural } from "./format.js";
import { isLagging } from "./members.js";
import { ARCHIVE_LAG_MAX } from "./problems.js";
/** @import {Backup, Level, State} from "./types.js" */
/** @typedef {[Level, string, string]} Tile The level, the value and a line of detail. */

/**
 * @param {State} state
 * @returns {Tile}
 */
function replication({ replication, standby_cluster: standbyCluster, store }) {
  if (!replication) return ["unknown", "Unknown", "No quorum record"];
  if (standbyCluster) return ["info", "Standby cluster", `Follows ${standbyCluster.upstream ?? "an unknown upstream"}`];
  const { mode, needed, standbys } = replication;
  if (!store.is_current) return ["unknown", "Unknown", `Configured: ${mode === "off" ? "asynchronous" : "synchronous"}`];
  if (needed > standbys.length) return ["critical", "Commits blocked", "Too few synchronous standbys"];
  if (needed > 0) {
    const count = needed < standbys.length ? `${needed} of ` : "";
    return ["ok", mode === "quorum" ? "Quorum" : "Synchronous", `Commits wait for ${count}${standbys.join(", ")}`];
  }
  if (mode !== "off") return ["warning", "Not synchronous", "No synchronous standby"];
  return ["info", "Asynchronous", "A failover can lose commits"];
}

/**
 * @param {State} state
 * @returns {Tile}
 */
function lag(state) {
  const standbys = state.members.filter((member) => member.name !== state.leader);
  const known = standbys.filter((member) => member.replay_lag !== null);
  const streaming = standbys.filter((member) => member.source === "agent" && member.replication_state === "streaming");
  const detail = standbys.length > 0 ? `${streaming.length} of ${plural(standbys.length, "standby")} streaming` : "No standbys";
  if (known.length === 0) return ["unknown", "Unknown", detail];
  const isBehind = known.length < standbys.length || known.some(isLagging);
  return [isBehind ? "warning" : "ok", bytes(Math.max(...known.map((member) => member.replay_lag ?? 0))), detail];
}

/**
 * @param {State} state
 * @returns {Tile}
 */
function etcd({ etcd, store, served_by: me }) {
  const silence = store.age_seconds === null ? `No contact with ${me}` : `Last contact ${duration(store.age_seconds)} ago`;
  if (!store.is_current) {
    const isSplit = etcd && !etcd.has_quorum && etcd.members.some((member) => member.answers);
    return ["critical", isSplit ? "No quorum" : "Unreachable", silence];
  }
  if (!etcd) return ["unknown", "Checking", silence];
  const up = etcd.members.filter((member) => member.answers && member.has_leader);
  const leader = etcd.members.find((member) => member.is_leader);
  const learners = etcd.members.filter((member) => member.is_learner).length;
  const detail = joined(
    etcd.members.length > 0 && `${up.length} of ${plural(etcd.members.length, "member")} up`,
    leader && etcd.members.length > 1 && `leader ${leader.name}`,
    learners > 0 && plural(learners, "learner"),
  );
  const alarm = etcd.members.flatMap((member) => member.alarms)[0];
  if (alarm) return ["critical", `${alarm} alarm`, detail];
  if (!etcd.has_quorum) return ["critical", "No quorum", detail];
  return [up.length < etcd.members.length ? "warning" : "ok", "Has quorum", detail];
}

/**
 * @param {State} state
 * @returns {Tile}
 */
function archive({ members, leader }) {
  const failing = members.filter((member) => member.archive?.error);
  if (failing.length > 0) return ["warning", "Failing", `On ${failing.map((member) => member.name).join(", ")}`];
  const own = members.find((member) => member.name === leader && member.state === "running");
  if (!own) return ["unknown", "Unknown", "No running leader"];
  if (!own.archive) return ["info", "Not in use", "The leader reports no archiving"];
  const oldest = Math.max(...members.map((member) => member.archive?.lag_seconds ?? 0));
  const pending = Math.max(...members.map((member) => member.archive?.pending_files ?? 0));
  if (pending === 0) return ["ok", "Up to date", "No file is waiting"];
  const detail = `${plural(pending, "file")} waiting for ${duration(oldest)}`;
  return oldest < ARCHIVE_LAG_MAX ? ["ok", "Working", detail] : ["warning", "Behind", detail];
}

/**
 * @param {Backup} backup
 * @param {number} now
 * @returns {Tile}
 */
function backups({ newest, is_overdue: isOverdue, running_on: member, failures }, now) {
  const age = newest === null ? "None" : `${duration(now / 1000 - newest)} ago`;
  const detail = joined(member && `Running on ${member}`, failures > 0 && plural(failures, "failure"), isOverdue && "Overdue");
  return [newest === null || isOverdue || failures > 0 ? "warning" : "ok", age, detail || "On schedule"];
}

/**
 * @param {Backup} backup
 * @param {number} now
 * @returns {Tile}
 */
function recoverable({ recoverable_from: from, has_gap: hasGap, verified, checked }, now) {
  const age = (/** @type {number} */ at) => duration(now / 1000 - at);
  const checks = joined(verified !== null && `Test restore ${age(verified)} ago`, checked !== null && `Checksums ${age(checked)} ago`);
  const detail = checks || "Not verified yet";
  if (hasGap) return ["critical", "Gap in the WAL", detail];
  return from === null ? ["warning", "Unknown", detail] : ["ok", `Last ${age(from)}`, detail];
}

/** @param {State} state */
export function showSummary(state) {
  /** @type {[string, Tile][]} */
  const tiles = [
    ["Replication", replication(state)],
    ["Highest lag", lag(state)],
    [state.store.name, etcd(state)],
    ["WAL archive", archive(state)],
  ];
  if (state.backup) tiles.push(["Last backup", backups(state.backup, state.now)], ["Recoverable", recoverable(state.backup, state.now)]);
  show(
    "summary",
    ...tiles.map(([title, [level, value, detail]]) =>
      el("div", { class: "card tile", "data-tile": title }, el("h2", "", title), status(level, value), el("p", "muted", detail)),
    ),
  );
  const at = state.changes[0]?.at ?? null;
  show("last-change", at && `Last change ${ago(at, state.now)}`);
}
