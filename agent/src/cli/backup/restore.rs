//! `primacy restore` and `primacy backup verify`, which restore a copy on this host.

use super::local::Local;
use super::progress::Steps;
use crate::backup::copy::{self, NotPossibleHere, PORT};
use crate::backup::restore::{Restored, Site};
use crate::cli::args::Cluster;
use crate::cli::backup_args::RestoreArgs;
use crate::cli::cluster::{read_store, settings, store_client};
use crate::cli::failure::Failure;
use crate::cli::provision::{Format, quoted};
use crate::cli::terminal::{notify, print, print_line};
use crate::host::service_user::become_owner_of;
use crate::store::jobs::Queue;
use anyhow::{Context as _, anyhow};
use serde_json::{Value, json};
use std::path::Path;
use tokio::signal::unix::{SignalKind, signal};

const NO_REPOSITORY: &str = "this cluster has no managed backups; pass --repository for those that it had, or see `primacy backup setup --help`";

/// Runs `work` until it ends or the operator interrupts it. Dropping it discards the copy.
async fn unless_interrupted<T>(work: impl Future<Output = T>) -> Result<T, Failure> {
    let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
    // Under nohup, the end of the terminal must not end the restore.
    let kinds =
        kinds.into_iter().take(if std::io::IsTerminal::is_terminal(&std::io::stderr()) { 3 } else { 2 });
    let mut signals = kinds.map(signal).collect::<Result<Vec<_>, _>>().context("could not handle signals")?;
    tokio::select! {
        result = work => Ok(result),
        _ = futures_util::future::select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))) => {
            Err(anyhow!("interrupted; the unfinished copy is discarded").into())
        }
    }
}

pub async fn run(args: &RestoreArgs) -> Result<(), Failure> {
    let Some(target) = &args.to else {
        let settings = settings(&super::cluster(&args.config))?;
        if let Some(name) = &args.accept {
            return super::accept::run(&settings, args, name).await;
        }
        let snapshot = match read_store(&settings).await {
            // The cluster may have switched to a prepared copy.
            Err(error) if super::accept::has_prepared(&settings, &args.discard) => return Err(error),
            snapshot => snapshot.ok(),
        };
        become_owner_of(&settings.postgres.data_dir)?;
        return args.discard.iter().try_for_each(|name| {
            snapshot
                .iter()
                .try_for_each(|snapshot| super::accept::require_unused(&settings, snapshot, name))?;
            copy::discard(&settings, name)?;
            print_line(&format!("discarded copy {name}"))
        });
    };
    let (given, secrets) = (args.access.section(args.repository.as_deref()), args.access.secrets()?);
    let (local, steps) = (Local::read(&super::cluster(&args.config)).await?, Steps::default());
    let progress = |step: &str| steps.show(step);
    let names_stanza = given.contains_key("stanza");
    let mut site = if given.is_empty() && secrets.is_empty() {
        let backup = local.settings.backup().ok_or_else(|| Failure::not_done(NO_REPOSITORY))?;
        Site::new(&local.settings, backup, &local.contents, &progress)?
    } else {
        let current = local.settings.dynamic.get("primacy").map_or(&Value::Null, |keys| &keys["backup"]);
        let (_, named) = super::changed(current, given, &local.settings.scope)?;
        let present = local.settings.backup().unwrap_or_else(|| named.clone());
        let mut site = Site::new(&local.settings, present, &local.contents, &progress)?;
        site.read_from(named, secrets, &local.document)?;
        site
    };
    site.place = args.dir.clone();
    site.timeline = args.timeline;
    site.label = args.backup.clone();
    site.used = local.used;
    let work = async {
        if !names_stanza {
            site.look_before_upgrade(target).await?;
        }
        site.restore(target).await
    };
    let restored = unless_interrupted(work).await??;
    print(&match args.output {
        Format::Pretty => instructions(&local, &super::cluster(&args.config), &restored),
        Format::Json => {
            let Restored { copy, backup, timeline, last_commit, .. } = &restored;
            let user = &local.settings.postgres.superuser.username;
            let fields = json!({"copy": copy.name, "host": copy.socket, "port": PORT, "user": user, "backup": backup,
                "timeline": timeline, "last_commit": last_commit});
            format!("{fields:#}")
        }
    })
}

fn instructions(local: &Local, cluster: &Cluster, restored: &Restored) -> String {
    let Restored { copy, backup, timeline, .. } = restored;
    let (as_user, sudo) = local
        .user
        .as_ref()
        .map_or((String::new(), ""), |user| (format!("sudo -u {} ", quoted(user)), "sudo "));
    let config = cluster
        .config
        .as_ref()
        .map(|file| format!(" -c {}", quoted(&file.to_string_lossy())))
        .unwrap_or_default();
    let postgres = &local.settings.postgres;
    let to_copy = format!(
        "-h {} -p {PORT} -U {} -d DATABASE",
        quoted(&copy.socket.to_string_lossy()),
        quoted(&postgres.superuser.username)
    );
    let program = |name: &str| {
        postgres.find_bin_dir().map_or(name.to_owned(), |dir| quoted(&dir.join(name).to_string_lossy()))
    };
    let last_commit = restored
        .last_commit
        .as_ref()
        .map(|time| format!(" Its last commit is of {time}."))
        .unwrap_or_default();
    let name = &copy.name;
    let accept = match restored.is_other_version {
        true => String::new(),
        false => format!(
            "Make it the data of the whole cluster, which discards all later commits:\n\n  {sudo}primacy restore{config} --accept {name}\n\n"
        ),
    };
    format!(
        "Copy {name} has reached {target}, from backup {backup} along timeline {timeline}.{last_commit}\n\n\
         Connect to it:\n\n  {as_user}{psql} {to_copy}\n\n\
         Dump a table, and load it into the running cluster:\n\n  \
         {as_user}{pg_dump} {to_copy} -t TABLE > table.sql\n  \
         {as_user}primacy query{config} -d DATABASE -f - -- --single-transaction -v ON_ERROR_STOP=1 < table.sql\n\n\
         {accept}Discard it:\n\n  {sudo}primacy restore{config} --discard {name}",
        target = copy.target,
        psql = program("psql"),
        pg_dump = program("pg_dump"),
    )
}

pub(super) async fn verify(cluster: &Cluster, dir: Option<&Path>) -> Result<(), Failure> {
    let (local, steps) = (Local::read(cluster).await?, Steps::default());
    let (backup, progress) = (local.backup()?, |step: &str| steps.show(step));
    let mut site = Site::new(&local.settings, backup.clone(), &local.contents, &progress)?;
    site.place = dir.map(Path::to_owned);
    let result = match unless_interrupted(site.verify()).await? {
        Err(error) if error.is::<NotPossibleHere>() => return Err(error.into()),
        result => result.map_err(|error| format!("on {}: {error:#}", local.settings.name)),
    };
    let now = jiff::Timestamp::now().as_second();
    let record = |record: &mut _| {
        crate::backup::record_result(record, &result, &backup.location(), now);
        Some(())
    };
    if let Err(error) = Queue::Verifications.update(&store_client(&local.settings)?, record).await {
        notify(&format!("warning: could not record the result in the store: {error}"));
    }
    print_line(&result.map_err(|error| Failure::not_done(format!("the verification has failed {error}")))?)
}
