//! `SIGHUP`, `POST /reload` and changes of the dynamic configuration: the configuration is read again, and what it says of
//! PostgreSQL's settings and of who may connect is put in force. For most of the rest the agent puts
//! [a new one](crate::daemon::reexec) in its own place. Names and places count from the agent's next start on, and are named.

use crate::config::unsupported::{Prevents, Unsupported};
use crate::config::{Section, Settings, Source, changed};
use crate::instance::desired_config;
use crate::status::StatusHandle;
use crate::store::directory::Directory;
use crate::store::dynamic_config::save_copy as keep;
use crate::telemetry;
use primacy_core::{Node, Role};
use primacy_postgres::{DesiredConfig, Error, Instant, Postgres, WALSENDER_DEFAULTS};
use serde_json::{Value, json};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::signal::unix::Signal;
use tokio::sync::Notify;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

/// What counts at once.
const LIVE: [&str; 11] = [
    "log.level",
    "bootstrap.dcs.pause",
    "bootstrap.dcs.pause_until",
    "bootstrap.dcs.pause_reason",
    "postgresql.parameters",
    "postgresql.pg_hba",
    "postgresql.pg_ident",
    "bootstrap.dcs.postgresql.parameters",
    "bootstrap.dcs.postgresql.pg_hba",
    "bootstrap.dcs.postgresql.pg_ident",
    "bootstrap.pg_hba",
];

/// What counts once another agent is in the place of this one.
const ANEW: &[&str] = &[
    "bootstrap",
    "ctl",
    "log",
    "primacy",
    "restapi",
    "tags",
    "postgresql.authentication",
    "postgresql.basebackup",
    "postgresql.before_stop",
    "postgresql.callbacks",
    "postgresql.pre_promote",
    "postgresql.parameters",
    "postgresql.proxy_address",
    "postgresql.recovery_conf",
    "postgresql.use_pg_rewind",
];

/// But for these: the socket is passed on, and a role of another name has to be there first.
const BY_HAND: &[&str] = &[
    "restapi.listen",
    "restapi.connect_address",
    "postgresql.authentication.superuser.username",
    "postgresql.authentication.replication.username",
    "postgresql.authentication.rewind.username",
];

const LIBRARY: &str = "archive_library";

/// Between two looks for settings that wait for a restart: `ALTER SYSTEM` makes some, too.
const LOOK: Duration = Duration::from_secs(10);

/// The same as long as nothing is known of it.
const FIRST: Duration = Duration::from_secs(1);

/// How long PostgreSQL may take.
const PATIENCE: Duration = Duration::from_secs(10);

/// Whoever has just asked for a reload hears of it first; then another agent begins in the place of this one, as soon as nothing is
/// under way.
const ANSWER: Duration = Duration::from_millis(200);

/// Reads the configuration again when somebody wants it.
pub struct Reloader {
    /// Where it is.
    pub source: Source,
    /// The file as it was when it was last accepted.
    pub accepted: Source,
    /// What the agent goes by.
    pub settings: Settings,
    /// The document that it is from.
    pub document: Value,
    /// The dynamic configuration in it, if there was one.
    pub dynamic: Option<Section>,
    /// Where a copy of that is kept.
    pub run_dir: PathBuf,
    /// See [`Postgres`].
    pub postgres: Postgres,
    /// See [`StatusHandle`].
    pub board: StatusHandle,
    /// See [`Directory`].
    pub directory: Directory,
    /// Told when the agent is to begin anew.
    pub anew: Arc<Notify>,
    /// What REST answers with.
    pub tls: Option<primacy_tls::Server>,
    /// The store has said what the agent goes by.
    pub confirmed: bool,
    /// What no running PostgreSQL has been asked about yet.
    pub untried: Option<DesiredConfig>,
    /// The stored dynamic configuration was refused, and may be in force in part.
    pub refused: bool,
}

/// What came of it.
struct Done {
    /// The keys that count only from the agent's next start on.
    waiting: Vec<String>,
    /// Otherwise it counts from the next start of PostgreSQL on.
    taken: bool,
    /// The agent begins anew by itself.
    anew: bool,
}

/// Why it is read again.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    Person,
    Dynamic,
    Retry,
    /// For the last time, before the agent begins anew.
    Anew,
}

impl Reloader {
    /// Goes on for as long as the agent does.
    pub async fn run(mut self, mut hangup: Signal) {
        let mut requests = self.board.reloads.subscribe();
        if *requests.borrow() > 0 {
            // Asked for before this began.
            requests.mark_changed();
        }
        let mut dynamic = self.directory.lock().dynamic.subscribe();
        dynamic.mark_changed();
        // After that pause the agent is to begin anew.
        let (mut request, mut anew, mut reported) = (0, None, Vec::new());
        loop {
            let settled = self.untried.is_none() && !self.postgres.is_deferred();
            let rest = if settled && self.board.lock().pending_restart.is_some() { LOOK } else { FIRST };
            let cause = tokio::select! {
                _ = hangup.recv() => Cause::Person,
                Ok(()) = requests.changed() => Cause::Person,
                Ok(()) = dynamic.changed() => Cause::Dynamic,
                () = sleep(anew.unwrap_or(rest)) => if anew.is_some() { Cause::Anew } else { Cause::Retry },
            };
            let done = match cause {
                Cause::Person => {
                    request = *requests.borrow_and_update();
                    self.renew_certificates().await;
                    // What was refused of the store's may go with the file as it is now.
                    dynamic.mark_changed();
                    Some(self.reload(cause).await)
                }
                Cause::Dynamic => self.follow_store().await,
                Cause::Retry => self.retry().await,
                Cause::Anew if self.is_busy() => {
                    anew = Some(ANSWER);
                    continue;
                }
                // The file may be another one by now.
                Cause::Anew => match self.reload(cause).await {
                    Ok(done) if done.anew => return self.anew.notify_one(),
                    done => Some(done),
                },
            };
            // Without an answer nothing runs, or it is busy with something else.
            let pending = self.postgres.pending_restart(soon()).await;
            if let Ok(pending) = &pending {
                self.board.lock().pending_restart = Some(pending.clone());
            }
            self.review(&mut reported).await;
            let Some(done) = done else { continue };
            self.tell(request, &done, &pending.unwrap_or_default());
            anew = match done {
                Ok(done) => done.anew.then_some(if cause == Cause::Person { ANSWER } else { Duration::ZERO }),
                // What has failed may be well again soon, and was promised.
                Err(_) => anew.map(|_| LOOK),
            };
        }
    }

    /// Warns once of each configured parameter that is not in force here, and restores the grants for `pg_rewind`.
    async fn review(&self, reported: &mut Vec<String>) {
        let overridden = self.postgres.overridden().into_iter();
        let mut warnings: Vec<_> = overridden
            .map(|name| format!("ALTER SYSTEM overrides the configured {name} on this member; run ALTER SYSTEM RESET {name}"))
            .collect();
        let leads = self.board.lock().node.as_ref().is_some_and(|node| node.lease().is_some());
        if leads {
            let pending = self.board.lock().waits_for_restart().and_then(Value::as_object).cloned();
            let warning = |(name, _)| {
                format!("the configured {name} is not in force on the leader; run primacy restart --pending")
            };
            warnings.extend(pending.into_iter().flatten().map(warning));
            if let Err(error) = self.postgres.grant_rewind(Instant::now() + FIRST).await {
                tracing::debug!(%error, "could not check the grants of the rewind role");
            }
        }
        warnings
            .iter()
            .filter(|warning| !reported.contains(warning))
            .for_each(|warning| tracing::warn!("{warning}"));
        *reported = warnings;
    }

    async fn renew_certificates(&self) {
        if let Some(tls) = self.tls.clone() {
            // It tells by itself what is wrong.
            let _ = spawn_blocking(move || tls.renew()).await;
        }
    }

    /// Goes by the dynamic configuration as it is in the store; none if that changes nothing. One that is refused isn't taken over:
    /// it must not keep the file from being read again.
    async fn follow_store(&mut self) -> Option<Result<Done, String>> {
        let stored = self.directory.lock().dynamic.borrow().clone()?;
        let before = self.read().await.map(|(settings, _)| all(&settings));
        let known = self.dynamic.replace(stored.section);
        let done = match self.read().await {
            Ok((settings, _)) if !self.refused && before == Ok(all(&settings)) => None,
            Ok(_) => Some(self.reload(Cause::Dynamic).await),
            Err(why) => Some(Err(why)),
        };
        self.refused = matches!(done, Some(Err(_)));
        if self.refused {
            self.apply_in_part().await;
            self.dynamic = known;
            return done;
        }
        self.keep_copy();
        if !std::mem::replace(&mut self.confirmed, true) {
            self.catch_up().await;
        }
        done
    }

    /// Applies the cluster's parameters despite a mistake in this member's file or in `pg_hba`, because this member can still
    /// be promoted.
    async fn apply_in_part(&mut self) {
        let Ok((settings, _)) = self.accepted.read(self.dynamic.as_ref()) else { return };
        let wanted = self.live_wishes(&settings);
        let parameters = with_access_of(&wanted, &self.postgres.wanted());
        for wishes in [wanted, parameters] {
            if self.postgres.has_taken(&wishes) {
                return;
            }
            if let Ok(taken) = self.postgres.reconfigure(wishes, soon()).await {
                self.untried = None;
                if taken {
                    tracing::warn!(
                        "applied the parameters of the dynamic configuration, although the rest is refused"
                    );
                }
                return;
            }
        }
    }

    /// A new `archive_library` is left to the next agent, which can suspend it around a promotion.
    fn live_wishes(&self, settings: &Settings) -> DesiredConfig {
        let mut postgres = settings.postgres.clone();
        if !self.settings.postgres.parameters.contains_key(LIBRARY) {
            postgres.parameters.remove(LIBRARY);
        }
        desired_config(&postgres)
    }

    /// Settings may have changed while no agent ran; and mistakes in what counts only after a failover are better found now. Not before
    /// the store has confirmed them: a server that runs may know better than a file, or an old copy.
    async fn catch_up(&mut self) {
        let wanted = self.postgres.wanted();
        if wanted.primary.is_some() || self.postgres.goes_by_others().await {
            self.untried = Some(wanted);
        }
    }

    fn keep_copy(&self) {
        if let Some(Err(error)) = self.dynamic.as_ref().map(|dynamic| keep(dynamic, &self.run_dir)) {
            tracing::warn!(%error, "no copy of the dynamic configuration is kept");
        }
    }

    async fn read(&self) -> Result<(Settings, Value), String> {
        let (source, dynamic) = (self.source.clone(), self.dynamic.clone());
        // The file may lie where nothing answers any more.
        spawn_blocking(move || source.read(dynamic.as_ref())).await.map_err(|error| error.to_string())?
    }

    async fn reload(&mut self, cause: Cause) -> Result<Done, String> {
        let (settings, document) = self.read().await?;
        // What is in the store can't be refused any more.
        settings.reject_warnings(|slip| {
            self.settings.warnings.contains(slip) || slip.starts_with("bootstrap.dcs")
        })?;
        settings.warnings.iter().for_each(|slip| tracing::warn!("{slip}"));
        let is_new = |key: &&Unsupported| {
            key.prevents == Prevents::Joining && !self.settings.unsupported.contains(key)
        };
        if let Some(key) = settings.unsupported.iter().find(is_new) {
            return Err(key.to_string());
        }
        telemetry::reconfigure(&settings.log);
        // A password isn't in the text.
        let secrets = |settings: &Settings| {
            (settings.store.clone(), settings.rest.clone(), settings.postgres.logins().map(Clone::clone))
        };
        let differs =
            secrets(&settings) != secrets(&self.settings) || lasting(&settings) != lasting(&self.settings);
        let wishes = self.live_wishes(&settings);
        // A person may have changed files that these include.
        let same = cause != Cause::Person && self.untried.is_none() && self.postgres.has_taken(&wishes);
        let taken = same || self.reconfigure(&wishes).await?;
        self.untried = (!taken).then_some(wishes);
        let source = self.source.clone();
        self.accepted = spawn_blocking(move || source.snapshot()).await.map_err(|error| error.to_string())?;
        // The document isn't taken over: what waits for the next start is named each time.
        let waiting = if differs { waiting(&self.document, &document) } else { Vec::new() };
        let anew = counts_anew(&waiting);
        if anew {
            // An agent that begins has nothing but the file at first, and takes whatever certificate is there.
            let others = settings.rest.tls != self.settings.rest.tls;
            let source = self.source.clone();
            let alone = spawn_blocking(move || {
                let rest = source.read(None)?.0.rest;
                rest.server()
                    .and_then(|_| if others { rest.check_dates() } else { Ok(()) })
                    .map_err(|why| format!("{why:#}"))
            })
            .await;
            alone
                .map_err(|error| error.to_string())?
                .map_err(|why| format!("the agent can't begin anew: {why}"))?;
        }
        Ok(Done { waiting, taken, anew })
    }

    /// Returns false if the change has to be tried again. A timeout or a full disk is not a refusal.
    async fn reconfigure(&self, wishes: &DesiredConfig) -> Result<bool, String> {
        match self.postgres.reconfigure(wishes.clone(), soon()).await {
            Err(Error::TimedOut(_)) => Ok(false),
            Err(Error::Io { why, .. }) if why.kind() == std::io::ErrorKind::StorageFull => Ok(false),
            result => result.map_err(|error| error.to_string()),
        }
    }

    /// Whether something is under way that would have to be begun again, or that another agent would know nothing of.
    fn is_busy(&self) -> bool {
        let seen = self.board.lock();
        let promotes = seen.node.as_ref().is_some_and(|node| matches!(node.role(), Role::Promoting));
        let restarts = seen.node.as_ref().is_some_and(Node::is_restarting);
        seen.activity.is_some() || promotes || restarts || seen.stopping
    }

    /// Tries what was wanted while nothing ran: a start that was under way may have missed it, and nobody has checked it.
    async fn retry(&mut self) -> Option<Result<Done, String>> {
        let deferred = self.postgres.is_deferred().then(|| self.postgres.wanted());
        let wishes = self.untried.take().or(deferred)?;
        match self.reconfigure(&wishes).await {
            Ok(true) => Some(Ok(Done { waiting: Vec::new(), taken: true, anew: false })),
            Ok(false) => {
                self.untried = Some(wishes);
                None
            }
            Err(error) => {
                self.apply_in_part().await;
                Some(Err(error))
            }
        }
    }

    fn tell(&self, request: u64, done: &Result<Done, String>, pending: &Value) {
        let sentence = match done {
            Ok(done) => done.sentence(pending),
            Err(why) => format!("keeps the configuration that it had: {why}"),
        };
        match done {
            Ok(_) => {
                self.board.reloaded.send_modify(|times| *times += 1);
                tracing::info!("{sentence}");
            }
            Err(_) => tracing::error!("{sentence}"),
        }
        let fields = json!({"request": request, "done": done.is_ok()});
        self.board.events.emit("reload", &sentence, &fields);
    }
}

/// The parameters of `wanted` with the `pg_hba` and `pg_ident` of `present`.
fn with_access_of(wanted: &DesiredConfig, present: &DesiredConfig) -> DesiredConfig {
    let combine = |wanted: &DesiredConfig, present: &DesiredConfig| DesiredConfig {
        parameters: wanted.parameters.clone(),
        primary: None,
        ..present.clone()
    };
    let standby = combine(wanted, present);
    let primary =
        combine(wanted.primary.as_deref().unwrap_or(wanted), present.primary.as_deref().unwrap_or(present));
    DesiredConfig { primary: (primary != standby).then(|| Arc::new(primary)), ..standby }
}

/// Whether the agent notes at its start if this parameter is set.
fn is_read_at_start(name: &str) -> bool {
    name == LIBRARY || WALSENDER_DEFAULTS.iter().any(|(known, _)| *known == name)
}

/// Settings as a text to compare; passwords aren't in it.
fn all(settings: &Settings) -> String {
    format!("{:?}", Settings { dynamic: Section::new(), ignored: Vec::new(), ..settings.clone() })
}

/// All that an agent goes by as long as it lives.
fn lasting(settings: &Settings) -> String {
    let mut settings = settings.clone();
    settings.postgres.parameters.retain(|name, _| is_read_at_start(name));
    settings.postgres.parameters.values_mut().for_each(String::clear);
    settings.postgres.bootstrap_hba.clear();
    settings.postgres.has_local_hba = false;
    settings.warnings.clear();
    settings.core.paused = false;
    settings.postgres.hba.clear();
    settings.postgres.ident.clear();
    (settings.postgres.primary, settings.postgres.replica) = <_>::default();
    settings.log.level = tracing::Level::INFO;
    all(&settings)
}

impl Done {
    fn sentence(&self, pending: &Value) -> String {
        let mut sentence = "has read its configuration again".to_owned();
        if !self.taken {
            sentence += "; PostgreSQL doesn't run or doesn't answer, and will say whether it takes its part";
        }
        let settings = pending.as_object().into_iter().flat_map(|pending| pending.keys().cloned());
        let settings = settings.collect::<Vec<_>>().join(", ");
        if !settings.is_empty() {
            sentence += &format!("; PostgreSQL has to be started anew for {settings}");
        }
        if self.anew {
            sentence += &format!("; the agent begins anew for {}", self.waiting.join(", "));
        } else if !self.waiting.is_empty() {
            sentence += &format!("; the agent has to be started anew for {}", self.waiting.join(", "));
        }
        sentence
    }
}

fn soon() -> Instant {
    Instant::now() + PATIENCE
}

fn waiting(before: &Value, after: &Value) -> Vec<String> {
    let mut keys = changed(before, after);
    // The agent has its own use for this one.
    let for_all = |key: &str| key.replace("_primary", "").replace("_replica", "");
    let is_agents = |name: &str| name == "restore_command" || is_read_at_start(name);
    keys.retain(|key| !is_within(&LIVE, &for_all(key)) || key.rsplit('.').next().is_some_and(is_agents));
    keys
}

/// Whether there are some, and a new agent in the place of this one is enough for all of them.
fn counts_anew(waiting: &[String]) -> bool {
    let is_enough = |key: &String| is_within(ANEW, key) && !is_within(BY_HAND, key);
    !waiting.is_empty() && waiting.iter().all(is_enough)
}

fn is_within(sections: &[&str], key: &str) -> bool {
    let mut below = sections.iter().filter_map(|section| key.strip_prefix(section));
    below.any(|rest| rest.is_empty() || rest.starts_with('.'))
}

#[cfg(test)]
mod tests {
    use super::{counts_anew, waiting};
    use crate::config::document;

    #[test]
    fn what_needs_another_start_is_named() {
        let before = "{bootstrap: {dcs: {ttl: 5}}, postgresql: {parameters: {work_mem: 1MB}, pg_hba: [a]}}";
        let after = "{bootstrap: {dcs: {ttl: 9}}, postgresql: {parameters: {work_mem: 2MB, restore_command: x}, \
                     pg_hba: [b], parameters_primary: {a: 1}, pg_ident_replica: [x], database: y}}";
        let expected = ["bootstrap.dcs.ttl", "postgresql.database", "postgresql.parameters.restore_command"];
        let document = |text| document(text).expect("a document");
        assert_eq!(waiting(&document(before), &document(after)), expected);
    }

    #[test]
    fn tags_count_without_a_start_by_hand_unless_something_else_needs_one() {
        let before = document("{tags: {nofailover: false}, log: {level: INFO}}").expect("a document");
        let counts = |after| counts_anew(&waiting(&before, &document(after).expect("a document")));
        assert!(counts("{tags: {nofailover: true, zone: x}, log: {level: INFO}}"));
        assert!(counts("{log: {level: INFO}}"));
        assert!(!counts("{tags: {nofailover: true}, log: {level: INFO}, restapi: {listen: x}}"));
        assert!(counts("{tags: {nofailover: false}, restapi: {authentication: {username: u}}}"));
        assert!(counts("{tags: {nofailover: true}, log: {level: DEBUG}}"), "that counts at once");
        assert!(!counts("{tags: {nofailover: false}, log: {level: INFO}}"), "nothing has changed");
    }
}
