//! The operations that commands perform on managed etcd. They work whether or not the agent is running.

use super::command_line::Options;
use super::local::{LEFT, LocalEtcd};
use super::lock::{Lock, TASK_TIMEOUT};
use super::observer::{Observation, Observer, TIMEOUT};
use super::process::Process;
use super::snapshots;
use super::versions::next_program;
use crate::command::failure::{Code, Failure};
use anyhow::{anyhow, bail};
use primacy_core::policy::etcd::membership::{self, Change, Obstacle};
use primacy_core::policy::etcd::view::{MemberId, View};
use primacy_etcd::{Instant, Keys};
use primacy_member::host::clock::duration;
use primacy_member::settings::{ManagedEtcd, Settings};
use primacy_store::backends::etcd::EtcdClient;
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

/// How long a command waits for an election, or for etcd to accept a change. etcd refuses changes for 5 s after any
/// member has connected.
const PATIENCE: Duration = Duration::from_secs(12);

const RETRY_DELAY: Duration = Duration::from_millis(300);

/// The reason why an operation has failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No member answers.
    #[error("{0}")]
    Unreachable(String),
    /// etcd may or may not have made the change.
    #[error("{0}; check the result with `primacy etcd status`")]
    Unknown(String),
    /// The operation was refused or has failed.
    #[error("{0:#}")]
    NotDone(#[from] anyhow::Error),
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let code = match error {
            Error::Unreachable(_) => Code::Unreachable,
            Error::Unknown(_) => Code::Unknown,
            Error::NotDone(_) => Code::NotDone,
        };
        Failure(code, error.to_string())
    }
}

/// Checks the program and the directory of a managed etcd, without changing anything.
///
/// # Errors
/// If the agent could not run etcd.
pub fn check_host(settings: &Settings) -> anyhow::Result<()> {
    let Some(local) = LocalEtcd::of(settings) else { return Ok(()) };
    next_program(&local)?;
    local.check_dir()
}

/// Checks that a running agent could start the running etcd again after [`stop`].
///
/// # Errors
/// If the agent would refuse the program that is installed now.
pub fn check_restart(settings: &Settings) -> anyhow::Result<()> {
    let Some(local) = LocalEtcd::of(settings) else { return Ok(()) };
    if Process::find(&local.config.data_dir)?.is_some()
        && let Err(error) = next_program(&local)
        && local.is_claimed()
    {
        bail!(
            "{error:#}. etcd keeps running, because it could not start again; to stop it anyway, stop the agent first"
        );
    }
    Ok(())
}

/// Checks that the ports of a managed etcd are free, unless it is running.
///
/// # Errors
/// If etcd could not listen.
pub fn check_ports(settings: &Settings) -> anyhow::Result<()> {
    match LocalEtcd::of(settings) {
        Some(local) if matches!(Process::find(&local.config.data_dir), Ok(None)) => local.check_ports(),
        Some(_) | None => Ok(()),
    }
}

/// The heartbeat interval and the election timeout with which the local member was last started.
pub fn running_timing(config: &ManagedEtcd) -> Option<(Duration, Duration)> {
    let timeouts = Options::load(&config.data_dir)?.timeouts();
    Some((duration(timeouts.heartbeat), duration(timeouts.election)))
}

/// Stops the local etcd, and returns whether it was running. A running agent starts it again.
///
/// # Errors
/// If the process cannot be signalled or does not exit.
pub async fn stop(config: &ManagedEtcd) -> anyhow::Result<bool> {
    let Some(process) = Process::find(&config.data_dir)? else { return Ok(false) };
    process.stop().await.map(|()| true)
}

/// Takes the local member out of the cluster and stops it. Returns the number of voters that remain.
///
/// # Errors
/// If the cluster would lose its quorum, or has none.
pub async fn leave(settings: &Settings) -> Result<usize, Error> {
    let mut session = Session::open(settings)?;
    let local = session.local.clone();
    local.check_dir()?;
    let seen = session.with_quorum().await?;
    let me = own_id(&local, &seen);
    let had_left = local.has_marker(LEFT);
    let next = |view: &View| me.map_or(Ok(None), |me| membership::leave(view, me));
    // The marker comes first, because the agent of a removed learner would join again at once.
    let result = session.depart(next, || local.set_marker(LEFT, true)).await;
    if matches!(result, Err(Error::NotDone(_))) {
        local.set_marker(LEFT, had_left)?;
    }
    let voters = result?;
    local.set_marker(LEFT, true)?;
    stop(&local.config).await?;
    local.set_data_aside()?;
    Ok(voters)
}

/// Removes the member with this name, peer URL or hexadecimal ID. Returns the number of voters that remain, or `None` if
/// there is no such member.
///
/// # Errors
/// If the cluster would lose its quorum, or has none.
pub async fn remove(settings: &Settings, member: &str) -> Result<Option<usize>, Error> {
    let mut session = Session::open(settings)?;
    let seen = session.with_quorum().await?;
    let Some(id) = find(&seen.view, member) else { return Ok(None) };
    session.depart(|view| membership::remove(view, id), || Ok(())).await.map(Some)
}

/// Checks whether `member`, or else the local member, could be removed now. Describes the members that answer and the effect of the
/// removal; `None` if there is no such member.
///
/// # Errors
/// As for [`remove`] and [`leave`].
pub async fn preview_removal(settings: &Settings, member: Option<&str>) -> Result<Option<String>, Error> {
    let mut session = Session::open(settings)?;
    let seen = session.with_quorum().await?;
    let view = &seen.view;
    let Some(id) = member.map_or_else(|| own_id(&session.local, &seen), |name| find(view, name)) else {
        return Ok(None);
    };
    let names = |answers: bool| {
        let members = view.members.iter().filter(|member| member.status.is_some() == answers);
        let mut names: Vec<_> = members.map(|member| member.label()).collect();
        names.sort_unstable();
        if names.is_empty() { "none".to_owned() } else { names.join(", ") }
    };
    let reached = format!("etcd members reached: {}; not reached: {}", names(true), names(false));
    let decide = if member.is_some() { membership::remove } else { membership::leave };
    decide(view, id).map_err(|obstacle| anyhow!("{obstacle} ({reached})"))?;
    let voters = view.voters().filter(|voter| voter.id != id).count().max(1);
    Ok(Some(format!(
        "{reached}. No key and no PostgreSQL data is lost. Voting members afterwards: {voters}, of which {} may fail",
        (voters - 1) / 2
    )))
}

fn own_id(local: &LocalEtcd, seen: &Observation) -> Option<MemberId> {
    let listed = seen.view.members.iter().find(|member| member.peer_url == local.peer_url());
    seen.local_id.or(listed.map(|member| member.id)).or(local.roster().and_then(|it| it.member_id))
}

/// The member with this name, peer URL or hexadecimal ID.
fn find(view: &View, member: &str) -> Option<MemberId> {
    let found =
        view.members.iter().find(|it| [&*it.name, &it.peer_url, &format!("{:x}", it.id)].contains(&member));
    found.filter(|_| !member.is_empty()).map(|member| member.id)
}

/// Defragments the voters one at a time, the leader last, and calls `report` with each one's name and its size before
/// and after.
///
/// # Errors
/// If the others would have no quorum while a member is busy.
pub async fn defragment(settings: &Settings, report: impl Fn(&str, u64, u64)) -> Result<(), Error> {
    let mut session = Session::open(settings)?;
    let seen = session.with_quorum().await?;
    // A full etcd takes no lock, and has no writes to protect.
    let lock = match seen.view.no_space {
        true => None,
        false => Some(
            Lock::acquire(&session.local)
                .await?
                .ok_or_else(|| anyhow!("an agent is maintaining etcd; retry in a minute"))?,
        ),
    };
    let mut voters: Vec<_> = seen.view.voters().map(|voter| voter.id).collect();
    voters.sort_by_key(|id| Some(*id) == seen.view.leader);
    let all = async {
        for id in voters {
            let (before, after) = session.defragment(id).await?;
            report(&seen.label(id), before, after);
        }
        Ok(())
    };
    let result = all.await;
    if let Some(lock) = lock {
        lock.release().await;
    }
    result
}

/// Saves a snapshot of any etcd, managed or not, and returns its size.
///
/// # Errors
/// If no member is part of a quorum, or `path` exists or cannot be written.
pub async fn save_snapshot(settings: &Settings, path: &Path) -> Result<u64, Error> {
    let client = EtcdClient::for_command(settings).map_err(anyhow::Error::from)?.etcd;
    // The read leaves the client on a member that is up to date.
    let read = client.read(Keys::one(settings.prefix.clone()), Instant::now() + TIMEOUT).await;
    read.map_err(|error| Error::Unreachable(error.to_string()))?;
    Ok(snapshots::save(&client.admin(&client.current_endpoint()), path).await?)
}

struct Session {
    local: LocalEtcd,
    observer: Observer,
}

impl Session {
    fn open(settings: &Settings) -> anyhow::Result<Session> {
        let local = LocalEtcd::of(settings).ok_or_else(|| {
            anyhow!("this configuration has no primacy.etcd section; use etcdctl for an external etcd")
        })?;
        Ok(Session { observer: Observer::new(&local)?, local })
    }

    async fn with_quorum(&mut self) -> Result<Observation, Error> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let seen = self.observer.observe(self.local.roster().as_ref(), TIMEOUT).await;
            match (seen.view.leader, Instant::now() < deadline) {
                (Some(_), _) => return Ok(seen),
                (None, true) => sleep(RETRY_DELAY).await,
                (None, false) if seen.answers.is_empty() => {
                    return Err(Error::Unreachable(Obstacle::Unreachable.to_string()));
                }
                (None, false) => return Err(anyhow!("{}", Obstacle::NoQuorum).into()),
            }
        }
    }

    /// Makes the changes that `next` chooses until it chooses none, and returns the number of voters.
    async fn depart(
        &mut self,
        next: impl Fn(&View) -> Result<Option<Change>, Obstacle>,
        before_removal: impl Fn() -> anyhow::Result<()>,
    ) -> Result<usize, Error> {
        let deadline = Instant::now() + PATIENCE;
        let mut is_uncertain = false;
        let failed =
            |is_uncertain, why: String| if is_uncertain { Error::Unknown(why) } else { anyhow!(why).into() };
        let mut has_changed = false;
        loop {
            let seen = self.with_quorum().await.map_err(|error| failed(is_uncertain, error.to_string()))?;
            let change = match next(&seen.view) {
                Ok(None) => return Ok(seen.view.voters().count()),
                Ok(Some(change)) => change,
                // The members report a new leader at slightly different times.
                Err(_) if has_changed && Instant::now() < deadline => {
                    sleep(RETRY_DELAY).await;
                    continue;
                }
                Err(obstacle) => return Err(failed(is_uncertain, obstacle.to_string())),
            };
            let is_removal = matches!(change, Change::Remove(_));
            if is_removal {
                before_removal()?;
            }
            let result = self.observer.apply(&seen, change).await;
            // etcd gives "unhealthy cluster" the code of a timeout, although it is a refusal.
            is_uncertain |=
                is_removal && !result.as_ref().is_err_and(|error| error.to_string().contains("unhealthy"));
            has_changed = true;
            match result {
                Err(error) if Instant::now() >= deadline => {
                    return Err(failed(is_uncertain, error.to_string()));
                }
                Err(_) => sleep(RETRY_DELAY).await,
                Ok(()) => {}
            }
        }
    }

    /// Returns the size of the member's database before and after.
    async fn defragment(&mut self, id: MemberId) -> Result<(u64, u64), Error> {
        let deadline = Instant::now() + PATIENCE;
        loop {
            let seen = self.with_quorum().await?;
            let view = &seen.view;
            // With fewer than three voters, no member can be spared, and a pause is unavoidable.
            let is_safe = view.voters().count() < 3 || view.has_quorum_without(id);
            let successor = view.successor(seen.primary.as_deref()).filter(|_| view.leader == Some(id));
            if is_safe && successor.is_none() {
                let admin = seen.admin(id)?;
                let size =
                    async || Ok(admin.status(Instant::now() + TIMEOUT).await?.db_size_bytes.unsigned_abs());
                let sizes = async {
                    let before = size().await?;
                    admin.defragment(Instant::now() + TASK_TIMEOUT).await?;
                    Ok::<_, primacy_etcd::Error>((before, size().await?))
                };
                return Ok(sizes.await.map_err(anyhow::Error::from)?);
            }
            if Instant::now() >= deadline {
                let name = seen.label(id);
                return Err(anyhow!("the other members would have no quorum while {name} is defragmented; start all members first").into());
            }
            if let Some(successor) = successor.filter(|_| is_safe) {
                self.observer.apply(&seen, Change::MoveLeader(successor)).await?;
            }
            sleep(RETRY_DELAY).await;
        }
    }
}
