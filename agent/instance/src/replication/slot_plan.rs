//! Works out which slots this member must have, from the configuration and the members' tags.

use crate::context::Context;
use primacy_core::Name;
use primacy_core::policy::slots::SlotRetention;
use primacy_core::policy::slots::logical::Decoding;
use primacy_core::policy::slots::placement::Placement;
use primacy_core::policy::topology::{Report, Topology, Upstream};
use primacy_core::store::View;
use primacy_member::host::clock::now;
use primacy_member::settings::{Settings, tags};
use primacy_postgres::slot_name;
use primacy_store::records::directory::Contents;
use primacy_store::records::member_key::field;
use std::collections::{BTreeMap, BTreeSet};

/// The slots of this member, by slot name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// The physical slots that must exist.
    pub create: BTreeSet<String>,
    /// The physical slots that stay if they exist.
    pub keep: BTreeSet<String>,
    /// The members' slots that belong on other servers only. A clone may have left one here.
    pub misplaced: BTreeSet<String>,
    /// The slots of all known members, including this one.
    pub members: BTreeSet<String>,
    /// The permanent physical slots.
    pub permanent: BTreeSet<String>,
    /// The logical slots that belong on this member, permanent or unlisted.
    pub logical: BTreeMap<String, Decoding>,
    /// The unlisted slots of both types.
    pub unlisted: BTreeSet<String>,
    /// The unlisted slots that another member has published as the leader.
    pub on_leader: BTreeSet<String>,
    /// This member keeps copies of physical slots.
    pub has_physical_copies: bool,
    /// This member keeps copies of logical slots.
    pub has_logical_copies: bool,
    /// Members stream without slots.
    pub no_member_slots: bool,
    /// The slot named after the leader.
    pub leader: String,
    /// The running members that are configured to stream from a standby, with that standby.
    pub cascades: BTreeMap<Name, Name>,
    /// This member's slot, followed by those of the standbys through which it streams.
    pub path: Vec<String>,
    /// This member is configured to stream from a particular member, which may be a standby.
    pub cascaded: bool,
    /// This member must send hot standby feedback.
    pub feedback: bool,
}

impl Plan {
    pub(super) fn new(ctx: &Context, retention: &mut SlotRetention) -> Plan {
        let settings = ctx.settings();
        let view = ctx.status.view();
        let contents = ctx.directory.get();
        let me = &settings.name;
        let slots = &settings.slots;
        let placement = placement(&settings, &view, &contents);
        let name = |name: &String| Name::from(name.as_str());
        let present: BTreeSet<Name> = contents.members.keys().map(name).collect();
        let seen = contents.last_seen.keys().map(name).collect();
        let entitled = retention.plan(now(), &view, &present, &seen, slots.member_ttl);
        let slot = |member: &Name| slot_name(member.as_str());
        let unlisted = ctx.status.unlisted_slots.get();
        let leader_key = contents.members.get(placement.leader.as_str()).filter(|_| placement.leader != *me);
        let has_logical = !slots.logical.is_empty()
            || !unlisted.logical.is_empty()
            || leader_key.is_some_and(|key| key.get(field::LOGICAL_SLOTS).known().is_some());

        let mut plan = Plan {
            unlisted: unlisted.names(),
            on_leader: leader_key.and_then(|key| key.get(field::UNLISTED_SLOTS).known()).unwrap_or_default(),
            has_physical_copies: placement.has_permanent_slots(me),
            has_logical_copies: placement.has_logical_slots(me),
            no_member_slots: slots.no_member_slots && !has_logical,
            members: entitled.known.iter().map(slot).collect(),
            leader: slot(&placement.leader),
            path: placement.path(me).iter().map(slot).collect(),
            cascaded: settings.tags.get("replicatefrom").and_then(tags::member_name).is_some(),
            feedback: has_logical && placement.needs_feedback(me, present.iter()),
            ..Plan::default()
        };
        for member in entitled.create.union(&entitled.keep_existing).filter(|member| *member != me) {
            let is_placed = !plan.no_member_slots && placement.has_member_slot(me, member);
            // A clone or a rewind creates the member's slot on its source, wherever that is.
            let is_joining = contents.members.get(member.as_str()).is_some_and(|key| key.state != "running");
            let set = match is_placed {
                true if entitled.create.contains(member) => &mut plan.create,
                false if !is_joining => &mut plan.misplaced,
                _ => &mut plan.keep,
            };
            set.insert(slot(member));
            if let (Upstream::Member(upstream), true) =
                (placement.topology.configured(member), present.contains(member))
            {
                plan.cascades.insert(member.clone(), upstream);
            }
        }
        let permanent =
            if placement.standby_cluster { &slots.permanent_in_standby_cluster } else { &slots.permanent };
        plan.permanent.clone_from(permanent);
        // A `nofailover` member keeps the permanent slots that it already has, because a consumer may rely on them.
        let set = if placement.has_permanent_slots(me) { &mut plan.create } else { &mut plan.keep };
        set.extend(permanent.iter().filter(|name| **name != slot(me)).cloned());
        if plan.has_logical_copies {
            plan.logical.clone_from(&unlisted.logical);
            plan.logical.extend(slots.logical.clone());
        }
        plan.unlisted.retain(|name| !slots.logical.contains_key(name) && !permanent.contains(name));
        plan
    }
}

fn placement(settings: &Settings, view: &View, contents: &Contents) -> Placement {
    let me = &settings.name;
    let reports: BTreeMap<Name, Report> =
        contents.last_seen.iter().map(|(name, key)| (name.as_str().into(), key.as_report())).collect();
    let leader = view.lease.as_ref().map_or_else(|| Name::from(""), |lease| lease.holder.clone());
    // This member's own record also has priority 0 while its disk is full, which must not cost it its slots.
    let others = view.members.values().filter(|member| member.name != *me && member.priority == 0);
    let no_failover =
        others.map(|member| member.name.clone()).chain((settings.core.priority == 0).then(|| me.clone()));
    Placement {
        delayed: reports.iter().filter(|(_, report)| report.delayed).map(|(name, _)| name.clone()).collect(),
        topology: Topology::new(leader.clone(), view.epoch(), reports),
        leader,
        no_failover: no_failover.collect(),
        standby_cluster: settings.standby_cluster.is_some(),
    }
}
