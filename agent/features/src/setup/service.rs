//! Starts the systemd service of a new member or proxy, and waits until it does its work.

use super::install::Installed;
use super::member::is_plain;
use super::protocol::EtcdPeer;
use anyhow::{Context as _, anyhow, bail, ensure};
use primacy_core::policy::etcd::placement;
use primacy_member::http;
use primacy_member::settings::{DEFAULT_PATH, Settings};
use primacy_member::status::wait_reason::LACKS_STANDBYS;
use primacy_store::StoreClient;
use primacy_store::backends::etcd::{EtcdMember, etcd_health};
use primacy_store::records::sites;
use primacy_store::records::snapshot::Snapshot;
use std::path::Path;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long the operator waits for a clone without an explanation.
const NOTICE_DELAY: Duration = Duration::from_secs(15);

/// How long another etcd member may be down before the wait ends. A restart takes less.
const OBSTACLE_PATIENCE: Duration = Duration::from_secs(5);

/// The number of restarts after which the agent is assumed to fail for good.
const RESTARTS_MAX: u64 = 3;

/// The state of a first member whose restored configuration has `synchronous_mode_strict`.
pub const BLOCKED_PRIMARY: &str = "the waiting primary";

/// The service that runs the member, if this process can control it.
pub fn unit(installed: &Installed) -> Option<String> {
    let config = &installed.config;
    let default = Path::new(DEFAULT_PATH);
    let instance = config.file_name()?.to_str()?.strip_suffix(".yml").filter(|name| is_plain(name))?;
    let unit =
        if config == default { "primacy.service".to_owned() } else { format!("primacy@{instance}.service") };
    (installed.account.is_other() && can_run(&unit, config)).then_some(unit)
}

/// The service that runs the proxy with the file `config`, if this process can control it.
pub fn proxy_unit(config: &Path) -> Option<String> {
    let unit = match config.file_name()?.to_str()?.strip_suffix(".yml")? {
        "proxy" => "primacy-proxy.service".to_owned(),
        name => format!("primacy-proxy@{}.service", name.strip_prefix("proxy-").filter(|it| is_plain(it))?),
    };
    (rustix::process::geteuid().is_root() && can_run(&unit, config)).then_some(unit)
}

fn can_run(unit: &str, config: &Path) -> bool {
    Path::new("/run/systemd/system").is_dir()
        && config.parent() == Path::new(DEFAULT_PATH).parent()
        && property(unit, "LoadState") != "not-found"
}

/// Enables and starts a proxy's `unit`, which is ready when its ports are open.
///
/// # Errors
/// If the proxy does not start. The message ends with its log.
pub fn start_proxy(unit: &str) -> anyhow::Result<()> {
    note!("enabling and starting {unit}");
    // The unit may still run with a file that has been deleted.
    let started = ["enable", "restart"].iter().try_for_each(|verb| run("systemctl", &[verb, unit]).map(drop));
    started.map_err(|error| {
        anyhow!(
            "{error:#}\nThe files stay; correct the cause, and run `sudo systemctl enable --now {unit}`. {}",
            log_end(unit)
        )
    })
}

pub(super) fn log_end(unit: &str) -> String {
    let log = run("journalctl", &["--unit", unit, "--lines", "15", "--no-pager", "--output", "cat"]);
    format!("The end of `journalctl -u {unit}`:\n{}", log.unwrap_or_default())
}

/// Enables and starts `unit`, and waits until the member is ready. Returns its state.
///
/// # Errors
/// If the agent fails, or makes no progress for `limit`. The message ends with its log.
pub async fn start(unit: &str, settings: &Settings, limit: Duration) -> anyhow::Result<String> {
    let restarts = || property(unit, "NRestarts").parse::<u64>().unwrap_or(0);
    let before = restarts();
    note!("enabling and starting {unit}");
    run("systemctl", &["enable", "--now", "--no-block", unit])?;
    let is_running = || {
        ensure!(restarts() < before + RESTARTS_MAX, "the agent keeps exiting");
        Ok(())
    };
    wait_until_ready(settings, limit, is_running).await.map_err(|error| {
        anyhow!(
            "{error:#}. The service stays enabled; correct the cause, and repeat this command. {}",
            log_end(unit)
        )
    })
}

/// Waits until the member is the primary, a streaming standby or a witness, and its etcd runs. Returns which of them it
/// is. `limit` does not apply to a clone, whose duration depends on the data.
pub(super) async fn wait_until_ready(
    settings: &Settings,
    limit: Duration,
    mut is_running: impl FnMut() -> anyhow::Result<()>,
) -> anyhow::Result<String> {
    let mut since = Instant::now();
    let mut notice_at = Some(Instant::now() + NOTICE_DELAY);
    let mut blocked_since = None;
    loop {
        let state = match state(settings).await {
            Ok(ready) => return Ok(ready.to_owned()),
            Err(Unready::Blocked(why)) => {
                ensure!(
                    blocked_since.get_or_insert_with(Instant::now).elapsed() < OBSTACLE_PATIENCE,
                    "{why}"
                );
                why
            }
            Err(Unready::State(state)) => {
                blocked_since = None;
                state
            }
        };
        ensure!(state != "custom bootstrap failed", "the backup could not be restored");
        if COPYING.contains(&state.as_str()) {
            since = Instant::now();
            if notice_at.take_if(|at| *at <= since).is_some() {
                note!("copying the database; Ctrl-C stops waiting, and `primacy list` shows the progress");
            }
        }
        is_running()?;
        ensure!(
            since.elapsed() < limit,
            "{} is not ready after {} s (state: {state})",
            settings.name,
            limit.as_secs()
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The `state` of `GET /patroni` during a clone or a restore.
const COPYING: [&str; 3] =
    ["creating replica", "running custom bootstrap script", "starting after custom bootstrap"];

enum Unready {
    /// The member's present state.
    State(String),
    /// An obstacle that the operator must remove.
    Blocked(String),
}

/// The role of a member that is ready.
async fn state(settings: &Settings) -> Result<&'static str, Unready> {
    let status = http::member_status(&settings.rest, &settings.rest.endpoint()).await;
    let status = status.ok_or_else(|| Unready::State("the agent does not answer".to_owned()))?;
    let lacks_standbys = status.waits.as_ref().is_some_and(|reason| reason.contains(LACKS_STANDBYS));
    let role = match (status.role.as_str(), status.state.as_str()) {
        _ if settings.witness => "a witness",
        ("primary", "running") => "the primary",
        ("promoted", "running") if lacks_standbys => BLOCKED_PRIMARY,
        _ if status.is_streaming() => "a streaming standby",
        _ if status.is_detached_by_design() => "a standby",
        (_, state) => return Err(Unready::State(state.to_owned())),
    };
    if settings.store.managed.is_some() {
        let health = etcd_health(settings).await.map_err(|error| Unready::State(error.to_string()))?;
        // The second etcd member stays a learner until there is a third.
        let running = health.members.iter().filter(|member| member.status.is_ok()).count();
        let votes = |is_learner: bool| !is_learner || running != 3;
        let mut own = health.members.iter().filter(|member| member.name == settings.name.as_str());
        if !own.any(|member| member.status.is_ok() && votes(member.is_learner)) {
            if is_spare(settings, &health.members).await {
                const USELESS: &str = "another host in this site runs etcd, so the witness has no vote; a witness belongs in a site of its own";
                return if settings.witness { Err(Unready::Blocked(USELESS.to_owned())) } else { Ok(role) };
            }
            let obstacle = EtcdPeer::obstacle(&EtcdPeer::list(&health.members, settings.name.as_str()));
            return Err(obstacle.map_or_else(
                || Unready::State("its etcd member has not joined".to_owned()),
                Unready::Blocked,
            ));
        }
    }
    Ok(role)
}

/// Whether this host runs no etcd, because another one in its site does.
async fn is_spare(settings: &Settings, members: &[EtcdMember]) -> bool {
    let names: Vec<&str> =
        members.iter().filter(|member| member.id.is_some()).map(|member| member.name.as_str()).collect();
    let own = settings.name.as_str();
    let Some(store) = settings.site.as_deref().and_then(|_| StoreClient::for_command(settings).ok()) else {
        return false;
    };
    let Ok(snapshot) = Snapshot::read(&store).await else { return false };
    let sites = sites::known(settings, &snapshot.contents).unwrap_or_default();
    !names.contains(&own) && !placement::is_wanted(&sites, &names, own)
}

fn property(unit: &str, name: &str) -> String {
    run("systemctl", &["show", "--value", "--property", name, unit]).unwrap_or_default()
}

pub(super) fn run(program: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let output = primacy_os::system_command(program)
        .args(arguments)
        .output()
        .with_context(|| format!("could not run {program}"))?;
    if !output.status.success() {
        bail!(
            "`{program} {}` failed: {}",
            arguments.join(" "),
            String::from_utf8_lossy(&output.stderr).trim()
        );
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
