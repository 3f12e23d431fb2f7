//! `primacy rotate`: replaces the cluster CA with all keys, or the generated passwords, on all hosts.

mod hosts;

use super::args::{Cluster, Credential, RotateArgs};
use super::cluster::{read_cluster, settings, source, store_client};
use super::connecting::Routes;
use super::failure::{Code, Failure};
use super::terminal::{confirm, confirmed, notify, print_line, printable};
use futures_util::future::join_all;
use hosts::Survey;
use jiff::Timestamp;
use primacy_core::policy::procedure::{self, Goal, Procedure};
use primacy_features::credentials::pki::CA_CERTIFICATE;
use primacy_features::credentials::rotation::plan::{self, Progress, Stage};
use primacy_features::credentials::rotation::protocol::Step;
use primacy_features::credentials::rotation::state::{NewAuthority, Secrets, State, new_passwords};
use primacy_features::pooler::protocol::KeyState;
use primacy_features::pooler::running_poolers;
use primacy_features::procedure::command::begin;
use primacy_member::settings::{Passwords, Settings};
use primacy_store::records::procedure::update;
use primacy_tls::ServerVerification;
use std::path::Path;
use std::time::Duration;

/// The time within which the leader reads the new keys, and then judges the next request of each pooler.
const POOLER_KEY_DELAY: Duration = Duration::from_millis(2_500);

struct Rotation<'a> {
    args: &'a RotateArgs,
    settings: &'a Settings,
    dir: &'a Path,
}

pub(super) async fn run(args: &RotateArgs) -> Result<(), Failure> {
    let mut settings = settings(&args.cluster)?;
    // The requests carry the new secrets, so `ctl.insecure` does not apply.
    settings.rest.check = ServerVerification::Names;
    let pki = settings.pki.as_ref().filter(|_| !settings.witness).ok_or_else(|| {
        Failure::not_done(
            "run this command on a database member of a cluster that `primacy init` has created; for other clusters, see \
             \"Changing passwords\" in /usr/share/primacy/docs/operations/access.md",
        )
    })?;
    let rotation = Rotation { args, settings: &settings, dir: &pki.dir };
    let survey = rotation.survey().await?;
    let (id, secrets) = match plan::unfinished(&survey.progress) {
        Some(id) => (id, rotation.resume(&survey, id)?),
        None => rotation.begin(&survey)?,
    };
    rotation.confirm(&survey, &secrets)?;
    let names = survey.names();
    let claim = claim(&settings).await?;
    rotation.complete(survey, id, &secrets).await.map_err(|Failure(code, why)| {
        Failure(code, format!("{why}\nThe rotation is unfinished, and old credentials may still be valid. Repeat the command to continue it"))
    })?;
    release(&args.cluster, claim).await;
    if args.credential != Credential::Passwords {
        let path = pki.dir.join(CA_CERTIFICATE);
        print_line(&format!(
            "replaced the CA and all keys; copy {} to the clients again, so that they stop trusting the old CA",
            path.display()
        ))?;
        rotation.print_proxy_command().await;
        warn_of_poolers(&args.cluster).await;
    }
    if args.credential != Credential::Ca {
        print_line(&format!(
            "replaced the passwords; the new ones are in {}",
            pki.dir.join(Passwords::FILE).display()
        ))?;
    }
    match State::load(&pki.dir)?.recipients.into_iter().find(|name| !names.contains(name)) {
        Some(name) => Err(Failure::not_done(format!(
            "{name} received the new credentials before it was excluded or removed; to lock it out, run `primacy rotate all` once more"
        ))),
        None => Ok(()),
    }
}

/// Names the running poolers that still have the key of the old CA.
async fn warn_of_poolers(cluster: &Cluster) {
    let Ok(settings) = settings(cluster) else { return };
    let Ok(snapshot) = read_cluster(&settings).await else { return };
    if running_poolers(&snapshot.contents, &settings.rest).await.is_empty() {
        return;
    }
    tokio::time::sleep(POOLER_KEY_DELAY).await;
    let poolers = running_poolers(&snapshot.contents, &settings.rest).await;
    for seen in poolers.iter().filter(|seen| seen.key != KeyState::Current) {
        notify(&printable(&format!(
            "warning: the pooler {} has the old key. After the rotation, it cannot follow a switchover or start again; see \
             \"Rotation\" in /usr/share/primacy/docs/operations/pooler.md",
            seen.report.name
        )));
    }
}

/// Excludes other procedures until [`release`]. Without the store none can advance, and a rotation may be what restores access to it.
async fn claim(settings: &Settings) -> Result<Option<Procedure>, Failure> {
    let begun =
        async { begin(&store_client(settings)?, &Goal::Rotation, |other| *other == Goal::Rotation).await };
    match begun.await {
        Err(Failure(Code::Unreachable, _)) => Ok(None),
        begun => begun.map(Some),
    }
}

async fn release(cluster: &Cluster, claim: Option<Procedure>) {
    let Some(claim) = claim else { return };
    // The store has new credentials.
    primacy_tls::reload_all();
    let released = async {
        let store = store_client(&settings(cluster)?)?;
        update(&store, &claim, |it| it.enter(procedure::Stage::Complete)).await.map_err(Failure::write_failed)
    };
    if let Err(Failure(_, why)) = released.await {
        notify(&format!(
            "warning: could not record the end of the rotation ({why}); run `primacy procedure --abort`"
        ));
    }
}

impl Rotation<'_> {
    async fn survey(&self) -> Result<Survey, Failure> {
        // The etcd client would otherwise present the certificate from before the last stage.
        primacy_tls::reload_all();
        Survey::take(&source(&self.args.cluster), self.settings, self.dir, &self.args.exclude).await
    }

    fn begin(&self, survey: &Survey) -> Result<(u64, Secrets), Failure> {
        if self.args.credential == Credential::Passwords && !self.args.exclude.is_empty() {
            return Err(Failure::not_done(
                "--exclude: that host would keep its keys, and could return to the cluster with the old passwords; start it, or run \
                 `primacy rotate all`",
            ));
        }
        let last = survey.progress.iter().flatten().map(|it| it.id).max().unwrap_or(0);
        let id = Timestamp::now().as_microsecond().unsigned_abs().max(last.saturating_add(1));
        let ca = (self.args.credential != Credential::Passwords).then(|| NewAuthority::generate(self.dir));
        let passwords = (self.args.credential != Credential::Ca).then(|| new_passwords(&survey.settings));
        Ok((id, Secrets { ca: ca.transpose()?, passwords: passwords.transpose()? }))
    }

    fn resume(&self, survey: &Survey, id: u64) -> Result<Secrets, Failure> {
        let State { progress, secrets, .. } = State::load(self.dir)?;
        let has_secrets =
            |progress: &Option<Progress>| progress.is_some_and(|it| it.id == id && it.stage != Stage::Done);
        if !has_secrets(&progress) {
            let others = survey
                .hosts
                .iter()
                .zip(&survey.progress)
                .filter(|(host, it)| !host.is_witness && has_secrets(it));
            let names: Vec<_> = others.map(|(host, _)| host.name.as_str()).collect();
            return Err(Failure::not_done(format!(
                "a rotation is unfinished; run its command on {}",
                names.join(" or ")
            )));
        }
        let (begun, word) = match (&secrets.ca, &secrets.passwords) {
            (Some(_), Some(_)) => (Credential::All, "all"),
            (Some(_), None) => (Credential::Ca, "ca"),
            (None, _) => (Credential::Passwords, "passwords"),
        };
        if begun != self.args.credential {
            return Err(Failure::not_done(format!(
                "another rotation is unfinished; run `primacy rotate {word}` first"
            )));
        }
        notify("Continuing an unfinished rotation.");
        Ok(secrets)
    }

    fn confirm(&self, survey: &Survey, secrets: &Secrets) -> Result<(), Failure> {
        notify(&format!("These hosts get the new credentials: {}.", survey.names().join(", ")));
        for name in self.args.exclude.iter().chain(&survey.absent) {
            notify(&format!(
                "{name} is left out; before you start it, see \"A host is down\" in \
                 /usr/share/primacy/docs/operations/security.md."
            ));
        }
        if let Some(passwords) = &secrets.passwords {
            let roles = passwords.roles.keys().map(|role| format!("role {role}"));
            let all: Vec<_> = passwords.rest.iter().map(|_| "the REST API".to_owned()).chain(roles).collect();
            notify(&format!(
                "Other programs that use these passwords need the new ones: {}.",
                all.join(", ")
            ));
        }
        confirm(self.args.force, "Proceed?")
    }

    async fn complete(&self, mut survey: Survey, id: u64, secrets: &Secrets) -> Result<(), Failure> {
        let names = survey.names();
        let mut awaits_clients = secrets.ca.is_some() && !self.args.clients_ready;
        while let Some((stage, mut due)) = plan::next(&survey.progress, id) {
            let enter = |at| self.enter(&survey, at, Progress { id, stage }, secrets);
            match stage {
                Stage::Switched if std::mem::take(&mut awaits_clients) => self.await_clients().await?,
                // A role has one password at a time, so all hosts change together.
                Stage::Switched => {
                    join_all(due.into_iter().map(enter)).await.into_iter().collect::<Result<(), _>>()?
                }
                Stage::Prepared | Stage::Committed | Stage::Trusting | Stage::Retired | Stage::Done => {
                    // This host finishes last, so that the command can always be repeated on it.
                    due.sort_by_key(|at| stage == Stage::Done && names[*at] == self.settings.name.as_str());
                    for at in due {
                        enter(at).await?;
                    }
                    if stage == Stage::Done {
                        break;
                    }
                }
            }
            survey = self.survey().await?;
            if survey.names() != names {
                return Err(Failure::not_done(format!(
                    "the hosts have changed to {}",
                    survey.names().join(", ")
                )));
            }
        }
        Ok(())
    }

    async fn print_proxy_command(&self) {
        if let Ok(command) = Routes::read(self.settings).await.proxy_command() {
            notify(&format!(
                "On each host that `setup-proxy` has configured, this command does that:\n\n  {command} --update-ca\n"
            ));
        }
    }

    async fn await_clients(&self) -> Result<(), Failure> {
        notify(&format!(
            "{} now has the old and the new CA. Copy it to every client that verifies the servers, including proxies and \
             PgBouncer, and reload them.",
            self.dir.join(CA_CERTIFICATE).display()
        ));
        self.print_proxy_command().await;
        notify(
            "A host with a pooler needs a new key too. There, run the command of `sudo primacy token --pooler` with --update-ca \
             instead.",
        );
        warn_of_poolers(&self.args.cluster).await;
        let is_ready = confirmed("Do all such clients use the new file?");
        is_ready.then_some(()).ok_or_else(|| {
            Failure::not_done("waiting for the clients; pass --clients-ready when they have the file")
        })
    }

    async fn enter(
        &self,
        survey: &Survey,
        at: usize,
        target: Progress,
        secrets: &Secrets,
    ) -> Result<(), Failure> {
        let host = &survey.hosts[at];
        let mut secrets = if target.stage == Stage::Prepared { secrets.clone() } else { Secrets::default() };
        if let Some(passwords) = secrets.passwords.as_mut().filter(|_| host.is_witness) {
            passwords.roles.clear();
        }
        let step = Step { target, secrets, hosts: survey.names(), tolerates_outage: survey.tolerates_outage };
        host.ask(self.settings, self.dir, Some(step)).await?;
        let done = match target.stage {
            Stage::Prepared | Stage::Committed => return Ok(()),
            Stage::Trusting => "accepts the new credentials",
            Stage::Switched => "uses the new credentials",
            Stage::Retired => "has dropped the old credentials",
            Stage::Done => "has finished",
        };
        notify(&format!("{} {done}", host.name));
        Ok(())
    }
}
