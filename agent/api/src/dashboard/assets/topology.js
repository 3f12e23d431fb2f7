// The replication tree.

import { el, icon, show, status } from "./dom.js";
import { bytes } from "./format.js";
import { condition, role } from "./members.js";
/** @import {Member, State} from "./types.js" */

/**
 * @param {string} kind The icon.
 * @param {string} name
 * @param {string} subtitle
 * @param {?Node} detail
 */
function box(kind, name, subtitle, detail) {
  const title = el("div", "title", el("bdi", "", name), el("span", "muted", subtitle));
  return el("div", `node ${kind}`, icon(kind), el("div", "", title, detail));
}

/**
 * @param {Member} member
 * @param {State} state
 */
function memberBox(member, state) {
  const [level, text] = condition(member);
  const lag = member.replay_lag ? `, ${bytes(member.replay_lag)} behind` : "";
  const percent = member.progress?.percent === undefined ? "" : `, ${member.progress.percent} %`;
  const kind = member.name === state.leader ? "leader" : "database";
  return box(kind, member.name, role(member), status(level, text + lag + percent));
}

/**
 * The kind of line that leads to a member, and its label.
 * @param {Member} member
 */
function link(member) {
  if (member.source === "none" || !member.replication_state) return { style: "broken", label: "no WAL" };
  if (member.replication_state !== "streaming") return { style: "async", label: "archive" };
  if (!member.sync) return { style: "async", label: "async" };
  return { style: "sync", label: member.sync === "quorum_standby" ? "quorum" : "sync" };
}

/** @param {State} state */
export function showTopology(state) {
  const unplaced = new Set(state.members);
  const leader = state.members.find((member) => member.name === state.leader);

  /** @type {(members: Member[]) => HTMLElement | false} */
  const branches = (members) => {
    members.forEach((member) => unplaced.delete(member));
    return members.length > 0 && el("ul", "", ...members.map((member) => subtree(member, true)));
  };
  /** @type {(member: Member, hasParent: boolean) => HTMLElement} */
  const subtree = (member, hasParent) => {
    unplaced.delete(member);
    const follows = (/** @type {Member} */ other) =>
      other.source !== "none" && !other.from_archive && (other.upstream ?? state.leader) === member.name;
    const { style, label } = link(member);
    return el(
      "li",
      { "data-member": member.name, class: hasParent ? style : "" },
      hasParent && el("span", "link", label),
      memberBox(member, state),
      branches([...unplaced].filter(follows)),
    );
  };

  const roots = [];
  if (leader && state.standby_cluster) {
    const upstream = box("remote", state.standby_cluster.upstream ?? "unknown", "Upstream", null);
    roots.push(el("li", "", upstream, branches([leader])));
  } else if (leader) {
    roots.push(subtree(leader, false));
  }
  const restoring = [...unplaced].filter((member) => member.from_archive);
  if (restoring.length > 0) roots.push(el("li", "", box("archive", "WAL archive", "", null), branches(restoring)));

  // The other members have no known upstream. One that streams from another of them is placed below it.
  const others = [];
  for (const member of [...unplaced].sort((a, b) => Number(a.upstream !== null) - Number(b.upstream !== null))) {
    if (unplaced.has(member)) others.push(subtree(member, false));
  }
  for (const { name, answers } of state.etcd?.members.filter((member) => member.is_witness) ?? []) {
    const detail = answers ? status("ok", "Runs etcd only") : status("critical", "Unreachable");
    others.push(el("li", { "data-member": name }, box("witness", name, "Witness", detail)));
  }
  show(
    "topology",
    roots.length > 0 && el("ul", "tree", ...roots),
    others.length > 0 && el("ul", "tree detached", ...others),
  );
}
