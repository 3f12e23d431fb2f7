//! `primacy adopt`: data that Patroni has looked after, or nobody, become part of a cluster of ours.

use super::rebuild::{check_stopped, listens, write};
use super::{AdoptArgs, Code, Failure, Found, client, confirmed, print, settings, store};
use crate::config::Settings;
use crate::instance::preflight;
use crate::instance::resting::{self, OfflineInstance};
use crate::instance::{archive, saved, try_parameters};
use crate::store::directory::Contents;
use crate::store::dynamic::{self, Change, Section};
use crate::store::records::Paths;
use anyhow::Context;
use primacy_core::instance::{Data, PersistentState};
use primacy_core::store::View;
use primacy_core::{DataDirId, Epoch, Name, Nonce, Position, lineage, rebuild};
use serde_json::Value;

pub(super) async fn run(args: &AdoptArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    preflight::check_data_version(&settings).await.map_err(|why| not_done(format!("{why:#}")))?;
    let (found, entries) = store(&settings).await?;
    let dynamic = found.contents.dynamic.borrow().as_ref().map(|stored| stored.section.clone());
    let settings = match &dynamic {
        Some(section) => args.cluster.source().read(Some(section)).map_err(not_done)?.0,
        None => settings,
    };
    preflight::check_keys(&settings, false).map_err(|why| not_done(why.to_string()))?;
    try_parameters(&settings).await.map_err(|why| not_done(format!("{why:#}")))?;
    let resting = resting::look(settings.clone()).await.map_err(|why| not_done(format!("{why:#}")))?;
    check_copy(&resting, &found.view, &settings)?;
    check_files(&settings)?;
    super::adopt_access::check(&settings.postgres, dynamic.is_some())
        .map_err(|why| not_done(format!("{why:#}")))?;
    let begun = !found.view.epochs.is_empty() || found.view.reign.is_some();
    let saved = described(&resting, &found.view, begun)?;
    let agreed =
        |what: String, question: &str| match args.accept_loss || confirmed(&format!("{what}.\n{question}")) {
            true => Ok(()),
            false => Err(not_done(format!("{what} (--accept-loss); nothing was done"))),
        };
    let (me, data) = (&settings.name, &resting.data);
    if begun {
        if let Some(from) = surplus(&found, &saved, data) {
            let what = format!("{me} has WAL from {from} to {} that the cluster lacks", data.position);
            agreed(what, "Give it up?")?;
        }
        mark(&settings, &saved).await?;
        return print(&format!("the copy of {me} belongs to the cluster: start its agent"));
    }
    if let Some(v2) = &settings.etcd_v2
        && let Some(cluster) = v2.find(&settings.prefix).await.map_err(not_done)?
    {
        cluster.check_adoption(&data.system.to_string(), &settings.dynamic).map_err(not_done)?;
    }
    agreed(warning(me, &resting, &found.view), "Begin the cluster with this copy?")?;
    check_stopped_all(me, &found.contents).await?;
    let fresh = Nonce(draw()?);
    let used = archive::highest_used(&resting.postgres, last_timeline(&found.contents, data)).await;
    let records = rebuild::adopted(used, me, &saved, data, settings.core.ttl, fresh)
        .ok_or_else(|| not_done("the history of its timelines is not complete: use another member's copy"))?;
    mark(&settings, &saved).await?;
    archive::record_adoption(&resting, &saved).await.map_err(|why| not_done(format!("{why:#}")))?;
    end_pause(&settings, dynamic.as_ref()).await;
    write(&settings, &entries, &records).await?;
    print(
        "the cluster begins with this copy: start this member's agent, then adopt the other members' copies",
    )
}

/// The highest timeline of this data directory and of Patroni's history, whose lines name the timelines that ended.
fn last_timeline(contents: &Contents, data: &Data) -> Epoch {
    let own = data.position.epoch.0;
    let begun =
        contents.history.iter().filter_map(|line| u32::try_from(line[0].as_u64()?).ok()?.checked_add(1));
    Epoch(begun.filter(|timeline| timeline.saturating_sub(own) <= rebuild::MARGIN).fold(own, u32::max))
}

/// What somebody has to know before the cluster begins with this copy.
fn warning(me: &Name, resting: &OfflineInstance, view: &View) -> String {
    let standby = if resting.standby { " It was a standby: the last primary may have more." } else { "" };
    let roles = match view.initialize {
        Some(_) => "",
        None => "; and the roles of postgresql.authentication must be in it, with their passwords",
    };
    format!(
        "{me} reaches {}.{standby} What only other members have is lost, so begin with the last primary; Patroni and \
         PostgreSQL must be stopped on all of them{roles}",
        resting.data.position
    )
}

/// From where on a copy has WAL that the cluster lacks.
fn surplus(found: &Found, saved: &PersistentState, data: &Data) -> Option<Position> {
    let view = &found.view;
    // Nobody may have led yet, or nobody knows where the newest reign begins. Then the cluster ends where its last leader did.
    let known = lineage::path(view, view.epoch()).is_some();
    let epoch = if known { view.epoch() } else { view.rule.as_ref()?.epoch };
    let mut shared = lineage::divergence_point(view, epoch, saved, data).unwrap_or_default();
    if !known && shared.epoch == epoch {
        shared.lsn = shared.lsn.min(found.end);
    }
    (shared < data.position).then_some(shared)
}

fn draw() -> Result<u64, Failure> {
    crate::host::random::draw().map_err(|why| not_done(format!("{why:#}")))
}

/// Looks for Patroni's agents and for PostgreSQL where the members were last; one that can't be reached passes for stopped.
async fn check_stopped_all(me: &Name, contents: &Contents) -> Result<(), Failure> {
    if contents.last_seen.keys().all(|name| name == me.as_str()) {
        // Patroni's keys go soon after it.
        eprintln!(
            "the store names no other member any more, so nobody has looked whether their PostgreSQL is stopped"
        );
    }
    for (name, member) in &contents.last_seen {
        check_stopped(name, member).await?;
        let Some((host, port)) = member.address().filter(|_| name != me.as_str()) else { continue };
        if listens((host.as_str(), port)).await {
            return Err(not_done(format!("the PostgreSQL of {name} runs, at {host}:{port}: stop it first")));
        }
    }
    Ok(())
}

fn not_done(why: impl Into<String>) -> Failure {
    Failure(Code::NotDone, why.into())
}

/// Nothing is adopted that is part of a cluster already, or of another one.
fn check_copy(resting: &OfflineInstance, view: &View, settings: &Settings) -> Result<(), Failure> {
    let (system, known) = (resting.data.system, view.initialize.as_ref().and_then(|claim| claim.system));
    if let Some(known) = known.filter(|known| *known != system) {
        return Err(not_done(format!(
            "the data belong to system {system}, and the cluster in the store is system {known}: correct scope or \
             postgresql.data_dir"
        )));
    }
    let saved = &resting.saved;
    if !saved::describes(saved) || saved.lineage == marked(&resting.data) {
        return Ok(());
    }
    if saved.lineage.iter().any(|(_, mark)| *mark == Nonce(0)) {
        let (file, prefix) = (settings.postgres.data_dir.join(saved::FILE), &settings.prefix);
        return Err(not_done(format!(
            "the copy was part of a cluster of Primacy's, and somebody else has promoted it since. If another manager was in \
             charge meanwhile, on purpose: remove {} and its like on all members, and the keys below {prefix}primacy/ \
             (etcdctl del --prefix); then adopt the copies anew",
            file.display()
        )));
    }
    Err(not_done("the copy belongs to a cluster of Primacy's already: start its agent"))
}

/// The agent starts from the `postgresql.conf` that was there.
fn check_files(settings: &Settings) -> Result<(), Failure> {
    let dir = &settings.postgres.data_dir;
    let within = ["postgresql.conf", "postgresql.base.conf"].iter().any(|name| dir.join(name).exists());
    if !within && settings.postgres.own_conf().is_none() {
        return Err(not_done(format!(
            "there is no postgresql.conf in {}: name the folder that has it as postgresql.config_dir",
            dir.display()
        )));
    }
    Ok(())
}

/// As what the copy is known from now on. The one that the cluster begins with stays what it is.
fn described(resting: &OfflineInstance, view: &View, begun: bool) -> Result<PersistentState, Failure> {
    let begins = view.rule.as_ref().is_some_and(|rule| rule.leader_copy == resting.saved.copy);
    if saved::describes(&resting.saved) && (!begun || begins) {
        return Ok(resting.saved.clone());
    }
    let (mut lineage, last) = (marked(&resting.data), resting.data.position.epoch);
    if let Some((_, mark)) = lineage.last_mut().filter(|_| begun && !resting.standby && last > Epoch(1)) {
        // It has led, and isn't whom the cluster began with. That one may have been promoted to a timeline of the same number,
        // at the same place; so this one is copied anew, and its old data are kept.
        *mark = Nonce(draw()?.max(1));
    }
    // A timeline above the cluster's is no epoch of it, and must not make the store look outdated.
    let seen = if begun { last.min(view.epoch()) } else { last };
    // Whoever was promoted until now was so by somebody's order.
    let (copy, highest) = (DataDirId(draw()?), resting.saved.highest.max(seen));
    Ok(PersistentState { copy, lineage, highest, led: last, ..PersistentState::default() })
}

/// The timelines of a copy with marks that every copy of the same history gets. Two promotions to one timeline at the same
/// place look alike, as nobody has marked them.
fn marked(data: &Data) -> Vec<(Epoch, Nonce)> {
    let mark = |fork: &Position| data.system.0 ^ fork.lsn.0 ^ (u64::from(fork.epoch.0) << 48);
    data.forks.range(..=data.position.epoch).map(|(epoch, fork)| (*epoch, Nonce(mark(fork).max(1)))).collect()
}

async fn mark(settings: &Settings, saved: &PersistentState) -> Result<(), Failure> {
    let stored = saved::store(&settings.postgres.data_dir, saved).await;
    stored.context("mark the copy").map_err(|why| not_done(format!("{why:#}")))
}

/// The pause that Patroni was stopped in would be shown by its tools for ever.
async fn end_pause(settings: &Settings, dynamic: Option<&Section>) {
    if dynamic.is_none_or(|section| !section.contains_key("pause")) {
        return;
    }
    let wanted = Change::Patch(Section::from_iter([("pause".to_owned(), Value::Null)]));
    let paths = Paths { prefix: settings.prefix.clone() };
    let Ok(client) = client(settings) else { return };
    if let Err(why) = dynamic::change(&client, &paths, wanted, async |_, _| Ok(())).await {
        eprintln!(
            "primacy: the pause that Patroni was stopped in is still on, and nothing starts: end it by primacy resume: {why}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::{Lsn, Revision, Span, SystemId};
    use std::sync::Arc;

    fn data(system: u64, last: u32, lsn: u64, forks: &[(u32, u64)]) -> Data {
        let place = |epoch, lsn| Position { epoch: Epoch(epoch), lsn: Lsn(lsn) };
        let forks = forks.iter().map(|(epoch, lsn)| (Epoch(*epoch), place(epoch - 1, *lsn))).collect();
        Data { system: SystemId(system), position: place(last, lsn), forks: Arc::new(forks) }
    }

    #[test]
    fn copies_of_one_history_get_the_same_marks_and_others_do_not() {
        let ahead = marked(&data(7, 3, 900, &[(1, 0), (2, 100), (3, 500)]));
        assert_eq!(ahead.len(), 3);
        assert!(ahead.iter().all(|(_, mark)| *mark != Nonce(0)), "that would be a promotion by hand");
        assert_eq!(marked(&data(7, 2, 400, &[(1, 0), (2, 100)])), ahead[..2], "one that lags");
        assert_ne!(marked(&data(7, 2, 400, &[(1, 0), (2, 90)]))[1], ahead[1], "promoted elsewhere");
        assert_eq!(marked(&data(0, 1, 5, &[(1, 0)])), [(Epoch(1), Nonce(1))]);
    }

    #[test]
    fn what_only_one_copy_has_is_seen_also_before_anybody_has_led() {
        let (ahead, first) = (data(7, 2, 400, &[(1, 0), (2, 100)]), data(7, 2, 300, &[(1, 0), (2, 100)]));
        let saved = |data: &Data| PersistentState {
            copy: DataDirId(1),
            lineage: marked(data),
            ..PersistentState::default()
        };
        let records =
            rebuild::records(&View::default(), &"a".into(), &saved(&first), &first, Span::secs(5), Nonce(9));
        let mut view = View::default();
        records.expect("whole").into_iter().for_each(|record| view.put(record, Revision(1)));
        let found = Found { contents: Contents::default(), end: Lsn(300), view };
        let surplus = |data: &Data| surplus(&found, &saved(data), data).map(|from| from.lsn);
        assert_eq!((surplus(&ahead), surplus(&first)), (Some(Lsn(300)), None));
        let older = data(7, 1, 150, &[(1, 0)]);
        assert_eq!(surplus(&older), Some(Lsn(100)), "on a timeline that the cluster has left");
    }
}
