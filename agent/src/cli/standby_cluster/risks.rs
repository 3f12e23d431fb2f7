//! Decides from the answers of the other site's servers whether a promotion or a demotion needs the operator's consent.

use crate::config::Address;
use crate::instance::other_site::Server;
use crate::peer::contact::Contacts;
use primacy_core::instance::Data;
use primacy_core::policy::standby_cluster::{divergence, is_promotion};
use primacy_core::{Lsn, Position, SystemId};

/// The servers of the other site, with their answers.
pub type Servers = [(Address, Server)];

/// The result of checking a command's preconditions.
#[derive(Debug, PartialEq, Eq)]
pub enum Risk {
    /// They hold. The text says what the command loses.
    None(String),
    /// They do not hold yet, but will once WAL has arrived.
    Pending(String),
    /// They do not hold, or cannot be verified.
    Loss(String),
    /// The command cannot work.
    Refused(String),
}

/// One line about a server.
pub fn describe((address, server): &(Address, Server)) -> String {
    match server {
        Server::Primary(wal) => format!("{address} is a writable primary; its WAL ends at {}", wal.position),
        Server::Standby(wal) => format!("{address} is a standby; its WAL ends at {}", wal.position),
        Server::Stopped => format!("{address} refuses connections, so PostgreSQL is not running there"),
        Server::Unknown(why) => format!("{address} was not reached: {why}"),
    }
}

fn answers(servers: &Servers) -> impl Iterator<Item = (&Address, &Data, bool)> {
    servers.iter().filter_map(|(address, server)| match server {
        Server::Primary(wal) => Some((address, wal, true)),
        Server::Standby(wal) => Some((address, wal, false)),
        Server::Stopped | Server::Unknown(_) => None,
    })
}

fn other_system(servers: &Servers, system: SystemId) -> Option<String> {
    let (address, wal, _) = answers(servers).find(|(_, wal, _)| wal.system != system)?;
    Some(format!(
        "{address} belongs to another database system: its system identifier is {}, and this cluster's is {system}",
        wal.system
    ))
}

/// What is known about the WAL of a standby cluster.
#[derive(Clone, Copy, Debug)]
pub struct Received {
    /// Where it ends.
    pub end: Lsn,
    /// Its last record is a shutdown checkpoint.
    pub has_shutdown: bool,
    /// It ends on a timeline that this cluster has written before its demotion.
    pub is_own: bool,
    /// The standby leader has found that the upstream does not continue it.
    pub has_diverged: bool,
}

/// Judges the promotion of a standby cluster. `own` is the standby leader's WAL, if that has answered.
pub fn of_promotion(servers: &Servers, system: SystemId, own: Option<&Data>, received: Received) -> Risk {
    let Received { end, has_shutdown, is_own, has_diverged } = received;
    if let Some(why) = other_system(servers, system) {
        return Risk::Loss(format!(
            "{why}. The real upstream may still accept writes, which this cluster would never get"
        ));
    }
    if let Some((address, ..)) = answers(servers).find(|(.., is_primary)| *is_primary) {
        return Risk::Loss(format!(
            "The upstream {address} is still a writable primary. Both sites would accept writes, and the commits of one would be \
             lost; run `primacy demote-cluster` there first"
        ));
    }
    let has_other_history = |wal: &Data| {
        own.is_some_and(|own| wal.position.epoch > own.position.epoch && divergence(own, wal).is_some())
    };
    if has_diverged || answers(servers).any(|(_, wal, _)| has_other_history(wal)) {
        return Risk::Loss(
            "This cluster has diverged from the upstream, and lacks all of its commits since then. If the upstream is running, \
             `primacy reinit --accept-loss` here gets them, and gives up those that only this cluster has"
                .into(),
        );
    }
    if let Some((address, wal, _)) = answers(servers).find(|(_, wal, _)| wal.position.lsn > end) {
        return Risk::Pending(format!(
            "The upstream {address} has {} bytes of WAL after {end} that have not arrived, and their commits would be lost; see \
             the standby leader's log",
            wal.position.lsn.0 - end.0
        ));
    }
    if !servers.is_empty() && answers(servers).next().is_none() {
        return without_answer(servers, received);
    }
    // An archive cannot show that the other site has no more WAL, unless this cluster has followed it to a shutdown.
    if has_shutdown && !(is_own && servers.is_empty()) {
        Risk::None(format!("this cluster has the upstream's WAL up to its shutdown at {end}"))
    } else {
        Risk::Pending(format!(
            "The WAL of this cluster ends at {end}, and not with a shutdown of the upstream. The other site may still accept \
             writes, or have commits that would be lost"
        ))
    }
}

/// Refuses a promotion at `end` that would rewind a running member. One that waits for an operator keeps its data.
pub fn of_member_ahead(members: &Contacts, end: Position) -> Option<Risk> {
    let rewindable =
        members.0.iter().filter(|member| member.report().is_some_and(|it| it.needs_operator.is_none()));
    let positions = rewindable.filter_map(|member| Some((member.position()?, &member.name)));
    let (position, name) = positions.filter(|(at, _)| at.epoch >= end.epoch && at.lsn > end.lsn).max()?;
    Some(Risk::Refused(format!(
        "{name} has {} bytes of WAL that the standby leader lacks, and the promotion would discard them. To keep them, stop the \
         standby leader's agent, and run `primacy failover --candidate {name}` unless {name} takes over by itself. To give them \
         up, stop the agent of {name}",
        position.lsn.0 - end.lsn.0
    )))
}

/// Judges a promotion for which no server of the upstream has answered.
fn without_answer(servers: &Servers, Received { end, has_shutdown, is_own, .. }: Received) -> Risk {
    if !servers.iter().all(|(_, server)| matches!(server, Server::Stopped)) {
        Risk::Loss(format!(
            "The upstream was not reached, so it may still accept writes. Any commit after {end} would be lost; make sure that \
             the other site is down"
        ))
    } else if is_own {
        Risk::Loss(format!(
            "No WAL of the upstream's own timeline has arrived since the demotion of this cluster. If it was promoted, its commits \
             after {end} would be lost; start it, and let this cluster catch up"
        ))
    } else if has_shutdown {
        Risk::Loss(format!(
            "The upstream was shut down at {end}, and may have handed over to another member, whose commits would be lost. Start \
             it, and run `primacy demote-cluster` there first"
        ))
    } else {
        Risk::None(format!(
            "warning: all servers in standby_cluster.host are stopped, and any commit after {end} is lost. If the other site has \
             further members, make sure that they are stopped too"
        ))
    }
}

/// Judges the demotion of a cluster with the WAL `own`. One that `is_stopped` cannot show whether it is still in use, so the other
/// site must have been promoted.
pub fn of_demotion(servers: &Servers, own: &Data, is_stopped: bool) -> Risk {
    if let Some(why) = other_system(servers, own.system) {
        return Risk::Refused(format!("{why}; correct --host and --port"));
    }
    let Some((address, wal, is_primary)) = answers(servers).max_by_key(|(.., is_primary)| *is_primary) else {
        return Risk::Loss(
            "The upstream was not reached, so no site may accept writes afterwards; check --host, --port and its pg_hba.conf".into(),
        );
    };
    let promoted = own.forks.iter().rfind(|(timeline, fork)| is_promotion(fork.epoch, **timeline));
    if let Some((timeline, _)) = promoted.filter(|(timeline, _)| wal.position.epoch < **timeline) {
        return Risk::Loss(format!(
            "This cluster was promoted to timeline {timeline} in place of {address}, which lacks all commits since then; run the \
             command at that site instead, and let it catch up"
        ));
    }
    match divergence(own, wal) {
        _ if !is_primary && is_stopped => Risk::Loss(format!(
            "{address} is not promoted, so this cluster may still be in use; run `primacy promote-cluster` there first"
        )),
        Some(point) if !is_primary => Risk::Loss(format!(
            "{address} has diverged from this cluster at {point}, and cannot receive its commits; re-clone that site first"
        )),
        Some(point) => Risk::None(format!(
            "the upstream lacks this cluster's WAL after {point}; commits in it stay readable here until `primacy reinit`"
        )),
        None if is_primary => Risk::None(
            "the upstream accepts writes already; commits that it lacks stay readable here until `primacy reinit`".into(),
        ),
        None => Risk::None("no commit is lost; no site accepts writes until the other one is promoted".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::Epoch;
    use std::sync::Arc;

    /// WAL of system 1 that ends at `end` on `timeline`, which begins at 50 unless it is the first.
    fn wal(timeline: u32, end: u64) -> Data {
        let at = |epoch, lsn| Position { epoch: Epoch(epoch), lsn: Lsn(lsn) };
        let forks = [(Epoch(timeline), at(1, 50)), (Epoch(1), at(0, 0))].into_iter().collect();
        Data { system: SystemId(1), position: at(timeline, end), forks: Arc::new(forks) }
    }

    fn site(servers: impl IntoIterator<Item = Server>) -> Vec<(Address, Server)> {
        servers.into_iter().map(|server| (Address { host: "east".into(), port: 5432 }, server)).collect()
    }

    const COMPLETE: Received =
        Received { end: Lsn(90), has_shutdown: true, is_own: false, has_diverged: false };

    fn unknown() -> Server {
        Server::Unknown("timeout".into())
    }

    #[test]
    fn promotion_needs_an_upstream_that_has_stopped_writing() {
        let foreign = Server::Standby(Data { system: SystemId(2), ..wal(1, 90) });
        for (servers, has_shutdown, is_safe) in [
            (vec![Server::Standby(wal(1, 90)), unknown()], true, true),
            (vec![Server::Stopped, Server::Stopped], false, true),
            (vec![Server::Stopped, Server::Stopped], true, false),
            (vec![], true, true),
            (vec![], false, false),
            (vec![Server::Stopped, Server::Primary(wal(1, 90))], true, false),
            (vec![Server::Standby(wal(1, 91))], true, false),
            (vec![Server::Standby(wal(1, 90))], false, false),
            (vec![Server::Stopped, unknown()], true, false),
            (vec![foreign], true, false),
        ] {
            let received = Received { has_shutdown, ..COMPLETE };
            let risk = of_promotion(&site(servers.clone()), SystemId(1), Some(&wal(1, 90)), received);
            assert_eq!(matches!(risk, Risk::None(_)), is_safe, "{servers:?}: {risk:?}");
        }
    }

    #[test]
    fn own_shutdown_does_not_count_as_the_upstreams() {
        let is_safe = |servers: Vec<Server>, received| {
            let risk = of_promotion(&site(servers), SystemId(1), Some(&wal(1, 90)), received);
            matches!(risk, Risk::None(_))
        };
        let demoted = Received { is_own: true, ..COMPLETE };
        assert!(is_safe(vec![Server::Standby(wal(1, 90))], demoted), "the demotion is cancelled");
        assert!(!is_safe(vec![Server::Standby(wal(150, 60))], demoted), "less WAL, but on another timeline");
        assert!(!is_safe(vec![Server::Standby(wal(1, 90))], Received { has_diverged: true, ..demoted }));
        assert!(!is_safe(vec![Server::Stopped], Received { has_shutdown: false, ..demoted }));
        assert!(!is_safe(vec![], demoted), "nothing has arrived from the archive");
    }

    #[test]
    fn demotion_needs_the_right_upstream() {
        let judge = |server, own: Data, is_stopped| of_demotion(&site([server]), &own, is_stopped);
        let foreign = Server::Primary(Data { system: SystemId(2), ..wal(1, 90) });
        assert!(matches!(judge(foreign, wal(1, 90), false), Risk::Refused(_)));
        assert!(matches!(judge(unknown(), wal(1, 90), false), Risk::Loss(_)));
        assert!(matches!(judge(Server::Standby(wal(1, 90)), wal(1, 90), false), Risk::None(_)));
        assert!(matches!(judge(Server::Standby(wal(1, 90)), wal(1, 90), true), Risk::Loss(_)));
        assert!(matches!(judge(Server::Primary(wal(150, 90)), wal(2, 60), true), Risk::None(_)));
        assert!(
            matches!(judge(Server::Primary(wal(2, 60)), wal(150, 90), false), Risk::Loss(_)),
            "the wrong site"
        );
        assert!(matches!(judge(Server::Standby(wal(2, 60)), wal(150, 90), false), Risk::Loss(_)));
        assert!(matches!(judge(Server::Standby(wal(3, 60)), wal(2, 90), false), Risk::Loss(_)));
    }
}
