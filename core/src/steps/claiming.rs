//! Claims the lease with one transaction that compares every record on which the claim depends.
//!
//! If the outcome is unknown, the claim is sent again with the same nonce. A lease that is won counts from the first attempt,
//! because any of the attempts may have been the one applied.

use crate::action::outputs::Outputs;
use crate::action::{self, comparison, store};
use crate::protocol::event::{Eligibility, Event};
use crate::protocol::instance::Data;
use crate::protocol::quorum::Quorum;
use crate::protocol::records::{EpochRecord, Heartbeat, Initialize, Key, LeaseRecord, QuorumRecord, Record};
use crate::query::{election, lease, lost_wal, ranking, replication, standby_cluster, timing};
use crate::rules::{self, reservation};
use crate::state::State;
use crate::state::role::{Claim, ClaimKind, HistoryReset, LeaseKind, PrimaryState, Role};
use crate::types::{Epoch, FOREVER, Lsn, Nonce, Span};
use alloc::boxed::Box;
use alloc::vec;
use alloc::vec::Vec;

/// Sends a claim and returns the role that awaits its outcome; `None` if no claim can be sent now.
pub(super) fn begin(state: &mut State, out: &mut Outputs, kind: ClaimKind) -> Option<Role> {
    let standby = match kind {
        ClaimKind::First => state.cluster().standby_cluster,
        ClaimKind::Resume => state.store.is_standby_cluster(),
        ClaimKind::Takeover(_) => state.store.is_standby_cluster() || standby_cluster::wants_demotion(state),
    };
    let relies_on_position =
        matches!(kind, ClaimKind::Takeover(Eligibility::Leader | Eligibility::Listed | Eligibility::Sealed));
    if relies_on_position && !comparison::is_complete(state, out) {
        return None;
    }
    begin_for(state, out, kind, if standby { LeaseKind::Standby } else { LeaseKind::Primary })
}

/// Exchanges this leader's lease for a new epoch, without an election. PostgreSQL must not be writable.
pub(super) fn replace_lease(state: &mut State, out: &mut Outputs, lease: LeaseKind) -> Option<Role> {
    // A heartbeat that commits later would make the claim fail.
    if state.lease.in_flight().is_some() || state.lease.has_unconfirmed() {
        return None;
    }
    let claiming = begin_for(state, out, ClaimKind::Takeover(Eligibility::Leader), lease)?;
    state.lease.end();
    Some(claiming)
}

fn begin_for(state: &mut State, out: &mut Outputs, kind: ClaimKind, lease: LeaseKind) -> Option<Role> {
    if state.store.is_stale() || !state.store.can_send(out.now) {
        return None;
    }
    let position = state.local.data()?.position;
    let electors = match kind {
        ClaimKind::Takeover(Eligibility::Sealed) => ranking::electors(state)?,
        // The claim compares this member's own WAL seal, so that a restarted agent that withdraws the seal
        // also invalidates any claim of its predecessor that is still in flight.
        ClaimKind::Takeover(Eligibility::Listed | Eligibility::Consented) => {
            let own = Key::WalSeal(state.me().clone());
            vec![(own.clone(), state.store.revision(&own))]
        }
        _ => Vec::new(),
    };
    let (epoch, nonce) = match (kind, state.store.lease_record()) {
        (ClaimKind::Resume, Some(record)) => (record.epoch, record.nonce),
        // The epoch of a standby leader is no timeline, so it may have the number of the upstream's.
        (_, _) if lease == LeaseKind::Standby => {
            (highest_used_epoch(state, Epoch(0)).next().max(position.epoch), Nonce(state.ids.random()))
        }
        (_, _) => (new_timeline(state, kind, lease, position.epoch), Nonce(state.ids.random())),
    };
    if let ClaimKind::Takeover(grounds) = kind {
        out.emit(Event::ClaimsLease { epoch, right: grounds, position });
    }
    let is_forced = kind == ClaimKind::Takeover(Eligibility::Consented) && lease == LeaseKind::Primary;
    let reset = match state.local.data() {
        Some(data) if is_forced => Some(Box::new(history_reset(state, data))),
        Some(_) | None => None,
    };
    let claim = Claim {
        kind,
        epoch,
        nonce,
        sent: out.now,
        base: state.store.lease_version(),
        electors,
        lease,
        reset,
    };
    send_claim(state, out, &claim);
    Some(Role::Claiming(claim))
}

/// Makes this data directory that of the last leader, as a rebuild of the store does. Other members may be rewound to its history
/// before the activation, so the previous one must not remain electable.
fn history_reset(state: &State, data: &Data) -> HistoryReset {
    let epoch = data.position.epoch;
    let leader = state.me().clone();
    let leader_copy = state.local.data_dir();
    let mut records =
        vec![Record::Quorum(QuorumRecord { epoch, leader, leader_copy, quorum: Quorum::default() })];
    records.extend(data.forks.range(..=epoch).filter_map(|(timeline, fork)| {
        let stored = state.store.view().epochs.get(timeline).filter(|stored| stored.fork.is_none())?;
        let is_own = state.local.persistent().lineage.contains(&(*timeline, stored.nonce));
        if is_own {
            Some(Record::Epoch(EpochRecord { fork: Some(*fork), ..EpochRecord::clone(stored) }))
        } else {
            None
        }
    }));
    let former_leader =
        if epoch == state.store.active_epoch() { replication::strict_leader(state) } else { None };
    HistoryReset { end: data.position.lsn, records, former_leader }
}

/// The timeline that a claim begins, if this member's WAL ends on the timeline `own`.
fn new_timeline(state: &State, kind: ClaimKind, lease: LeaseKind, own: Epoch) -> Epoch {
    if kind == ClaimKind::First {
        // The first epoch is the timeline that `initdb` or the recovery of a backup has begun.
        return highest_used_epoch(state, Epoch(own.0.saturating_sub(1))).next();
    }
    let used = highest_used_epoch(state, own).max(state.archived_timeline());
    let skipped = if lease == LeaseKind::Primary { 0 } else { state.config().timelines_to_skip };
    Epoch(used.0.saturating_add(skipped)).next()
}

/// The highest timeline number that the store, this member or the archive has used.
fn highest_used_epoch(state: &State, written: Epoch) -> Epoch {
    let highest = state.store.epoch().max(state.local.highest_epoch()).max(written);
    highest.max(reservation::reserved(state.store.view()))
}

fn send_claim(state: &mut State, out: &mut Outputs, claim: &Claim) {
    let epoch = claim.epoch;
    let nonce = claim.nonce;
    let holder = state.me().clone();
    let ttl = claimed_ttl(state, claim);
    let record = LeaseRecord {
        epoch,
        holder: holder.clone(),
        boot: state.ids.incarnation(),
        machine: state.config().machine,
        nonce,
        ttl,
        suspect_after: timing::suspect_after(state.config(), ttl),
        released: None,
    };
    let published = lease::published_wal_end(state);
    let ours = state.local.data().map_or(Lsn(0), |data| election::comparable_position(state, data).lsn);
    // An election never lowers the published position, so a failed promotion does not relax the lag limit for the next candidate.
    let end = match (claim.kind, claim.lease, state.local.data()) {
        (ClaimKind::Resume, _, _) => published,
        (_, LeaseKind::Standby, Some(data)) => data.position.lsn,
        (_, _, _) => claim.reset.as_ref().map_or(published.max(ours), |reset| reset.end),
    };
    let replicated = match claim.kind {
        ClaimKind::Resume => state.store.heartbeat().map_or(Lsn(0), |heartbeat| heartbeat.replicated),
        ClaimKind::Takeover(_) if claim.reset.is_none() => lost_wal::replicated_at_claim(state, ours),
        ClaimKind::Takeover(_) | ClaimKind::First => Lsn(0),
    };
    let strict = claim.reset.is_none() && state.store.heartbeat().is_some_and(|heartbeat| heartbeat.strict);
    let heartbeat = Heartbeat { epoch, end, replicated, strict, mark: nonce };
    let mut put = vec![Record::Lease(record), Record::Heartbeat(heartbeat)];
    if claim.kind != ClaimKind::Resume && claim.lease != LeaseKind::Standby {
        put.push(Record::Epoch(EpochRecord { epoch, holder, nonce, fork: None, checkpointed: false }));
    }
    put.extend(claim.reset.iter().flat_map(|reset| reset.records.clone()));
    if claim.lease != LeaseKind::Primary {
        put.extend(standby_records(state, claim));
    } else if let (ClaimKind::First, Some(bootstrap)) = (claim.kind, &state.store.view().initialize) {
        let system = state.local.data().map(|data| data.system);
        put.push(Record::Initialize(Initialize { system, ..Initialize::clone(bootstrap) }));
    }
    // A member that reports a rollback rewrites the quorum record, or the bootstrap claim if there is none yet.
    let resumes_bootstrap = claim.kind == ClaimKind::Resume && state.store.quorum_record().is_none();
    let also: Vec<_> = claim
        .electors
        .iter()
        .map(|(key, _)| key.clone())
        .chain((claim.lease == LeaseKind::Primary && claim.reset.is_none()).then_some(Key::Quorum))
        .chain(resumes_bootstrap.then_some(Key::Initialize))
        .collect();
    store::write(state, out, &also, put);
}

/// The records that make or keep the cluster a standby cluster, or end that. The claim compares them, because it writes them.
fn standby_records(state: &State, claim: &Claim) -> Vec<Record> {
    let view = state.store.view();
    let epoch = if let LeaseKind::EndsStandby(timeline) = claim.lease { timeline } else { Epoch(0) };
    let quorum = rules::standby_cluster::quorum_record(view, state.me(), state.local.data_dir());
    let mut records = vec![Record::Quorum(QuorumRecord { epoch, ..quorum })];
    if state.store.is_standby_cluster() != (claim.lease == LeaseKind::Standby) {
        // The new revision of this record outdates every member's configuration; see `ClusterFacts::standby_cluster_as_of`.
        let system = view.initialize.as_ref().and_then(|initialize| initialize.system);
        let system = system.or(state.local.data().map(|data| data.system));
        let by = state.me().clone();
        let boot = state.ids.incarnation();
        records.push(Record::Initialize(Initialize { by, boot, system, foreign: false }));
    }
    records
}

/// The TTL to publish. A resumed lease is never shortened, because the guard may still have the previous agent's deadline.
fn claimed_ttl(state: &State, claim: &Claim) -> Span {
    // A standby leader sets no kill deadline, so its guard may still be as maintenance mode left it before a demotion.
    let is_unfenced = state.fencing.has_no_deadline() && claim.lease != LeaseKind::Standby;
    match (claim.kind, state.store.lease_record()) {
        // The guard's state overrides the store's, which may have been restored to a time before maintenance mode.
        (ClaimKind::Resume, _) if is_unfenced => FOREVER,
        (ClaimKind::Resume, Some(record)) => record.ttl.max(state.config().ttl),
        (_, _) => state.config().ttl,
    }
}

/// Determines the claim's outcome from the store's records, and resends the claim while that is open.
pub(super) fn step(state: &mut State, out: &mut Outputs, claim: &Claim) -> Option<Role> {
    let record_unchanged = state.store.lease_record() == claim.base.record();
    // A resumed lease has the same nonce as before, so the record must also have been rewritten, and not by a restore of the store.
    let is_restored =
        claim.base.record().is_some_and(|base| state.store.revision(&Key::Lease) < base.revision);
    if is_own_record(state, claim) && !record_unchanged && !is_restored {
        return Some(if may_be_own_heartbeat(state, claim) {
            Role::Starting
        } else {
            on_won(state, out, claim)
        });
    }
    let seal_withdrawn = claim.electors.iter().any(|(key, revision)| state.store.revision(key) != *revision);
    let overtaken = state.store.lease_version() != claim.base || seal_withdrawn;
    let halted = state.role.halted().is_some();
    if overtaken || halted || state.store.reported_rollback().is_some() {
        if claim.kind == ClaimKind::Resume && record_unchanged && !halted {
            // Only the previous agent's last heartbeat interfered, so try again.
            return Some(Role::Starting);
        }
        if let Some(record) = state.store.lease_record()
            && overtaken
        {
            let holder = record.holder.clone();
            let replaced = record.epoch >= claim.epoch;
            out.emit(if replaced {
                Event::LostElection { to: holder }
            } else {
                Event::LeaderAlive { holder }
            });
        }
        return Some(Role::Standby);
    }
    if !state.store.is_busy() && state.requests.is_exiting() {
        // The store is unreachable. If the claim is applied later, its lease simply expires.
        return Some(Role::Standby);
    }
    let describes_data = claim.lease != LeaseKind::Standby || state.local.data().is_some();
    if !state.store.is_busy() && !state.store.is_stale() && describes_data {
        send_claim(state, out, claim);
    }
    None
}

/// Whether a late heartbeat of the lease that this agent has lost may have rewritten the record, instead of the claim that resumes
/// it. The lease would then count from too late. Such a heartbeat changes the record's timings, and a second claim does not.
fn may_be_own_heartbeat(state: &State, claim: &Claim) -> bool {
    let base = claim
        .base
        .record()
        .filter(|base| claim.kind == ClaimKind::Resume && base.boot == state.ids.incarnation());
    base.zip(state.store.lease_record()).is_some_and(|(base, stored)| base.value != stored.value)
}

fn is_own_record(state: &State, claim: &Claim) -> bool {
    state.store.lease_record().is_some_and(|record| {
        record.nonce == claim.nonce && record.boot == state.ids.incarnation() && record.released.is_none()
    })
}

/// Begins the lease, unless its kill deadline passed while the outcome was unknown.
fn on_won(state: &mut State, out: &mut Outputs, claim: &Claim) -> Role {
    state.local.note_epoch(claim.epoch);
    if out.now + state.config().stop_budget >= claim.sent + state.config().lease_duration() {
        out.emit(Event::LostLease { to: None });
        return Role::Standby;
    }
    action::lease::begin(state, out, claim);
    if claim.kind == ClaimKind::Resume {
        // No switchover has taken place in this epoch, so one for a full disk need not wait.
        state.health.reset_disk_full_backoff();
        out.emit(Event::Resumed { epoch: claim.epoch });
    } else {
        let fence_in = lease::kill_deadline(state).unwrap_or_default().since(out.now);
        out.emit(Event::Elected { epoch: claim.epoch, fence_in });
    }
    if claim.lease == LeaseKind::Standby { Role::Primary(PrimaryState::default()) } else { Role::Promoting }
}
