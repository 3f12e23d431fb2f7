// The verdict at the top of the page, and the list of problems below it.

import { el, icon, show, status } from "./dom.js";
import { bytes, duration, plural, time } from "./format.js";
import { condition, isLagging } from "./members.js";
/** @import {Level, Member, State} from "./types.js" */
/** @typedef {[Level, string]} Finding */

/** The age of the oldest file that is not archived, in seconds, from which the archive counts as behind. */
export const ARCHIVE_LAG_MAX = 60;

/** @type {Level[]} */
const SEVERITY = ["critical", "warning", "unknown", "info", "ok"];

/**
 * Whether the member belongs to `primacy playground` and lacks only a cgroup, which is normal for a program started from a shell.
 * @param {Member} member
 * @param {State} state
 */
function isPlaygroundWithoutCgroup({ address, guard }, { scope }) {
  const lacksOnlyCgroup = guard?.includes("cgroup") && !/inotify|started manually/.test(guard);
  return scope === "playground" && address?.startsWith("127.0.0.1:") && lacksOnlyCgroup;
}

/**
 * @param {Member} member
 * @param {State} state
 * @returns {Generator<Finding>}
 */
function* ofMember(member, state) {
  const { name, archive } = member;
  const [level, text] = condition(member);
  if (member.source === "none") yield ["warning", `${name} is unreachable from ${state.served_by}.`];
  else if (member.source === "etcd") yield ["warning", `${name} does not answer. Its state is its last report in ${state.store.name}.`];
  else if (member.needs_operator) yield ["critical", `${name} needs an operator: ${member.needs_operator}`];
  else if (member.progress) yield ["warning", `${name} is not ready: ${member.progress.what}.`];
  else if (text === "Running") yield [level, `${name} is changing its role.`];
  else if (level !== "ok") yield [level, `PostgreSQL on ${name}: ${text.toLowerCase()}.`];
  if (member.source === "agent" && member.has_key === false) yield ["warning", `${name} runs, but has no member key in ${state.store.name}.`];
  if (member.role === "primary" && name !== state.leader) {
    yield ["critical", `${name} also answered as the primary. If this persists, check that it is fenced.`];
  }
  if (member.waits) yield ["warning", `${name} is waiting: ${member.waits}`];
  if (member.failsafe) yield ["warning", `${name} cannot reach ${state.store.name}, and remains the leader in failsafe mode.`];
  if (isLagging(member)) yield ["warning", `${name} is ${bytes((member.delayed ? member.receive_lag : member.replay_lag) ?? 0)} behind the leader.`];
  if (member.guard && !isPlaygroundWithoutCgroup(member, state)) yield ["warning", `Fencing on ${name} is ${member.guard}`];
  if (member.topology_error) yield ["warning", `${name}: ${member.topology_error}`];
  if (member.checksum_failures) yield ["critical", `${name} has ${plural(member.checksum_failures, "checksum failure")}.`];
  if (archive?.error) yield ["warning", `WAL archive on ${name}: ${archive.error}`];
  else if (archive && archive.lag_seconds >= ARCHIVE_LAG_MAX) {
    yield ["warning", `WAL on ${name} has been waiting for the archive for ${duration(archive.lag_seconds)}.`];
  }
  if (member.pending_restart) yield ["info", `${name} needs a restart to apply ${member.pending_restart.join(", ")}.`];
}

/**
 * @param {State} state
 * @returns {Generator<Finding>}
 */
function* ofEtcd({ store, etcd, served_by: me }) {
  if (store.age_seconds === null) {
    yield ["critical", `${me} has not reached ${store.name} since it started, so members may be missing from this page.`];
  } else if (!store.is_current) {
    const age = duration(store.age_seconds);
    yield ["critical", `${me} has not reached ${store.name} for ${age}. Roles and lag are live; settings and history are that old.`];
  } else if (etcd && !etcd.has_quorum) {
    yield ["critical", `${store.name} had no quorum ${duration(etcd.age_seconds)} ago. A failover is not possible without it.`];
  }
  for (const { name, answers } of etcd?.has_quorum ? etcd.members : []) {
    if (!answers) yield ["warning", `The ${store.name} member ${name || "without a name"} does not answer.`];
  }
  for (const alarm of new Set(etcd?.members.flatMap((member) => member.alarms))) {
    yield ["critical", `etcd rejects writes because of its ${alarm} alarm.`];
  }
}

/**
 * @param {State} state
 * @returns {Generator<Finding>}
 */
function* ofCluster({ replication, maintenance, scheduled_switchover: scheduled, ...state }) {
  if (maintenance) {
    const until = maintenance.until ? ` until ${time(maintenance.until)}` : "";
    const reason = maintenance.reason ? ` Reason: ${maintenance.reason}` : "";
    yield ["warning", `Maintenance mode is on${until}. There is no automatic failover.${reason}`];
  }
  if (scheduled) yield ["info", `A switchover to ${scheduled.to ?? "the best standby"} is scheduled for ${time(scheduled.at)}.`];
  if (!replication || !state.leader || !state.store.is_current) return;
  if (replication.needed > replication.standbys.length) {
    yield ["critical", "Commits are blocked until enough synchronous standbys are streaming."];
  } else if (replication.mode !== "off" && replication.needed === 0 && !state.standby_cluster) {
    yield ["warning", "Synchronous mode is on, but commits wait for no standby."];
  }
  const isUp = (/** @type {Member} */ member) => member.source !== "none" && member.name !== state.leader;
  if (!state.members.some((member) => isUp(member) && replication.electable.includes(member.name))) {
    yield ["warning", "No standby can take over if the leader fails."];
  }
}

/**
 * @param {State} state
 * @returns {Generator<Finding>}
 */
function* ofBackups({ backup }) {
  if (!backup) return;
  const remedy = "Run primacy doctor for the cause.";
  if (backup.has_gap) yield ["critical", `The newest commits cannot be recovered from the backups. ${remedy}`];
  if (backup.is_damaged) yield ["warning", `The backup repository has damaged files. ${remedy}`];
  if (backup.failures > 0) yield ["warning", `The last backup has failed. ${remedy}`];
  else if (backup.is_overdue && !backup.running_on) yield ["warning", `A backup is overdue. ${remedy}`];
  if (backup.verification_failures > 0) yield ["warning", `The last test restore has failed. ${remedy}`];
  for (const name of backup.without_access) yield ["warning", `${name} cannot use the backup repository. ${remedy}`];
}

/**
 * One sentence about the leader.
 * @param {State} state
 * @returns {Finding}
 */
function headline(state) {
  const leader = state.members.find((member) => member.name === state.leader);
  if (!leader) {
    return ["critical", state.store.is_current ? "The cluster has no leader" : "No member answers as the leader"];
  }
  if (leader.source !== "agent") return ["warning", `${leader.name} holds the lease, but does not answer`];
  if (leader.role === "standby_leader") return ["ok", `${leader.name} leads this read-only standby cluster`];
  if (leader.role === "primary" && leader.state === "running") return ["ok", `${leader.name} is the primary`];
  return ["critical", `${leader.name} holds the lease, but does not accept writes`];
}

/**
 * @param {Level} level
 * @param {string} title
 * @param {string} subtitle
 * @param {HTMLElement[]} items
 */
export function showVerdict(level, title, subtitle, items) {
  // Only the heading is announced by screen readers, because the details change every second.
  const heading = el("h2", { role: "status" }, el("strong", "", title), " ", el("span", "", subtitle));
  show("verdict", el("div", `verdict ${level}`, icon(level), el("div", "", heading, el("ul", "", ...items))));
}

/**
 * Shows the verdict, and returns its title.
 * @param {State} state
 */
export function showProblems(state) {
  const findings = [...ofCluster(state), ...ofEtcd(state), ...ofBackups(state), ...state.members.flatMap((it) => [...ofMember(it, state)])];
  if (state.members.some((member) => isPlaygroundWithoutCgroup(member, state))) {
    findings.push(["info", "The playground runs without a cgroup, so its fencing is weaker than that of a real cluster."]);
  }
  findings.sort(([a], [b]) => SEVERITY.indexOf(a) - SEVERITY.indexOf(b));
  const [own, sentence] = headline(state);
  const has = (/** @type {Level} */ level) => own === level || findings.some(([found]) => found === level);
  /** @type {Finding} */
  let verdict = ["ok", "Healthy"];
  if (has("critical")) verdict = ["critical", "Critical"];
  else if (has("warning")) verdict = ["warning", state.maintenance ? "Maintenance" : "Degraded"];
  showVerdict(...verdict, sentence, findings.map((finding) => el("li", "", status(...finding))));
  return verdict[1];
}
