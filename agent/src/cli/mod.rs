//! Commands for people and scripts. Data goes to stdout, everything else to stderr.
//!
//! | exit code | means |
//! |---|---|
//! | 0 | done |
//! | 1 | not done: refused, or something is wrong with the configuration |
//! | 2 | the command line makes no sense |
//! | 3 | it isn't known whether it was done |
//! | 4 | neither the store nor a member could be reached |

mod adopt;
mod adopt_access;
mod args;
mod dsn;
mod dynamic;
mod events;
mod explain;
mod failover;
mod generate;
mod history;
mod list;
mod pause;
mod query;
mod rebuild;
mod reinit;
mod reload;
mod remove;
mod restart;
mod switchover;

use crate::config::{Settings, Source, TTL_SECONDS};
use crate::host::directories;
use crate::instance::preflight;
use crate::patroni;
use crate::peer::http;
use crate::store::directory::{Contents, Directory, Member};
use crate::store::records::{Meaning, Paths, Told, decode, view};
use crate::store::{TRY, see_all, upkeep};
pub use args::*;
use clap::CommandFactory as _;
use primacy_core::store::{Key, Record, View};
use primacy_core::{Lsn, Span};
use primacy_etcd::{Client, Config, Instant, Keys};
use serde_json::Value;
use std::io::{BufRead, ErrorKind, IsTerminal, Write};
use std::path::Path;
use std::time::Duration;

/// The exit codes in the module's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// 0
    Done = 0,
    /// 1
    NotDone = 1,
    /// 3
    Unknown = 3,
    /// 4
    Unreachable = 4,
}

/// Why a command ends early.
#[derive(Debug)]
pub struct Failure(Code, String);

impl Failure {
    /// Says why.
    pub fn report(self) -> Code {
        // The code says enough if nobody reads this.
        let _ = writeln!(std::io::stderr(), "primacy: {}", self.1);
        self.0
    }
}

/// Data for stdout.
fn print(text: &str) -> Result<(), Failure> {
    printed(writeln!(std::io::stdout(), "{text}"))
}

/// A value as tables have it.
fn cell(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

/// A table for programs.
fn tsv(columns: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let rows = rows.into_iter().map(|cells| format!("\n{}", cells.join("\t")));
    columns.join("\t") + &rows.collect::<String>()
}

/// Asks a person. Without one, or if the question can't be shown, the answer is no.
fn confirmed(question: &str) -> bool {
    answer(&format!("{question} [y/N]")).is_some_and(|answer| matches!(answer.as_str(), "y" | "Y" | "yes"))
}

/// What a person says, if there is one.
fn answer(question: &str) -> Option<String> {
    if !std::io::stdin().is_terminal() {
        return None;
    }
    eprint!("{question} ");
    let _ = std::io::stderr().flush();
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer).ok()?;
    Some(answer.trim().to_owned())
}

/// A reader that has read enough is no failure.
fn printed(outcome: std::io::Result<()>) -> Result<(), Failure> {
    match outcome {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Failure(Code::NotDone, format!("could not write: {error}")))
        }
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Carries out a command that isn't the agent's own.
pub async fn run(command: Command) -> Code {
    let result = match command {
        Command::Agent { .. } => unreachable!("the agent isn't run from here"),
        Command::Validate { config, .. } => validate(config.as_deref()).await,
        Command::GenerateConfig(args) => generate::run(&args),
        Command::Completions { shell } => completions(shell),
        Command::Man { dir } => man(&dir),
        Command::Version(of) => version(&of).await,
        Command::List(shown) => list::list(&shown, list::Order::ByName).await,
        Command::Topology(shown) => list::list(&shown, list::Order::LeaderFirst).await,
        Command::Dsn(args) => dsn::run(&args).await,
        Command::Query(args) => query::run(&args).await,
        Command::History(shown) => history::history(&shown).await,
        Command::Events(args) => events::events(&args).await,
        Command::Explain(args) => explain::run(&args),
        Command::Switchover(args) => switchover::run(&args).await,
        Command::Flush(args) => flush(&args.of).await,
        Command::Failover(args) => failover::run(&args).await,
        Command::Pause(args) => pause::pause(&args).await,
        Command::Resume { cluster, .. } => pause::resume(&cluster).await,
        Command::ShowConfig(shown) => dynamic::show(&shown).await,
        Command::EditConfig(args) => dynamic::edit(&args).await,
        Command::Reload(args) => reload::run(&args).await,
        Command::Restart(args) => restart::run(&args).await,
        Command::Reinit(args) => reinit::run(&args).await,
        Command::RebuildStore(args) => rebuild::run(&args).await,
        Command::Remove(args) => remove::run(&args).await,
        Command::Adopt(args) => adopt::run(&args).await,
    };
    match result {
        Ok(()) => Code::Done,
        Err(failure) => failure.report(),
    }
}

fn completions(shell: clap_complete::Shell) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "primacy", &mut script);
    printed(std::io::stdout().write_all(&script))
}

fn man(dir: &Path) -> Result<(), Failure> {
    let written = std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(Cli::command(), dir));
    written.map_err(|error| Failure(Code::NotDone, format!("{}: {error}", dir.display())))
}

impl Cluster {
    fn source(&self) -> Source {
        Source::of(self.config.clone().or_else(patroni::ctl_file).as_deref())
    }
}

impl Members {
    /// The settings, and all that was named but the cluster.
    fn read(&self) -> Result<(Settings, Vec<String>), Failure> {
        let settings = settings_of(&self.cluster.source())?;
        let first = self.cluster.scope.iter().filter(|first| **first != settings.scope);
        let names = first.chain(&self.members).cloned().collect();
        Ok((settings, names))
    }
}

/// The settings in a file, and in the environment.
fn settings(cluster: &Cluster) -> Result<Settings, Failure> {
    let settings = settings_of(&cluster.source())?;
    match cluster.scope.as_ref().filter(|scope| **scope != settings.scope) {
        Some(other) => {
            let why =
                format!("this configuration is of the cluster {}: name one of {other} by -c", settings.scope);
            Err(Failure(Code::NotDone, why))
        }
        None => Ok(settings),
    }
}

fn settings_of(source: &Source) -> Result<Settings, Failure> {
    source.read(None).map(|(settings, _)| settings).map_err(|why| Failure(Code::NotDone, why))
}

async fn flush(of: &Members) -> Result<(), Failure> {
    let (settings, names) = of.read()?;
    let (plans, names): (Vec<_>, Vec<_>) =
        names.into_iter().partition(|word| ["restart", "switchover"].contains(&word.as_str()));
    match (plans.concat().as_str(), names.is_empty()) {
        ("restart", _) => restart::flush(&settings, &names).await,
        ("switchover", true) => switchover::flush(&settings).await,
        ("switchover", false) => {
            Err(Failure(Code::NotDone, "a switchover is the whole cluster's: name no member".to_owned()))
        }
        (_, _) => Err(Failure(Code::NotDone, "say what to forget: restart or switchover".to_owned())),
    }
}

async fn version(of: &Members) -> Result<(), Failure> {
    print(concat!("primacy ", env!("CARGO_PKG_VERSION")))?;
    if of.cluster.scope.is_none() {
        return Ok(());
    }
    let (settings, names) = of.read()?;
    for (name, address) in members(&find(&settings).await?.contents, &names, dsn::Role::Any)? {
        let said = http::status(&settings.rest, &address).await.map(|status| {
            let postgres = status["server_version"].as_u64();
            let postgres =
                postgres.map(|number| format!(" PostgreSQL {}.{}", number / 10_000, number % 10_000));
            format!("primacy {}{}", cell(&status["primacy"]["version"]), postgres.unwrap_or_default())
        });
        print(&format!("{name}: {}", said.as_deref().unwrap_or("no answer")))?;
    }
    Ok(())
}

async fn validate(path: Option<&Path>) -> Result<(), Failure> {
    let settings = settings_of(&Source::of(path))?;
    let refused = |error: anyhow::Error| Failure(Code::NotDone, format!("{error:#}"));
    preflight::check_keys(&settings, !preflight::has_data(&settings)).map_err(refused)?;
    let programs = preflight::check_data_version(&settings).await.map_err(refused)?;
    directories::check_existing(&settings.postgres.data_dir, settings.postgres.port).map_err(refused)?;
    settings
        .rest
        .server()
        .and_then(|_| settings.rest.check_dates())
        .map_err(|error| Failure(Code::NotDone, format!("{error:#}")))?;
    primacy_guard::kernel::check().map_err(|why| Failure(Code::NotDone, why))?;
    settings.refuse_slips(|_| false).map_err(|why| Failure(Code::NotDone, why))?;
    preflight::check_options(&settings).await.map_err(refused)?;
    let is_shadowed = |line: &String| match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["local", _, user, ref method @ ..] => {
            ["all", &settings.postgres.superuser.username].contains(&user) && method != ["peer"]
        }
        _ => false,
    };
    if settings.postgres.hba.iter().any(is_shadowed) {
        eprintln!(
            "pg_hba: by a socket only the agent's user becomes the superuser, whatever your local lines say; others need TCP"
        );
    }
    if settings.etcd_v2.is_some() {
        eprintln!(
            "etcd: Patroni keeps this cluster in the v2 keyspace, and Primacy uses v3; it will not bootstrap beside such a cluster"
        );
    }
    let ttl = settings.core.ttl;
    if ttl > Span::secs(TTL_SECONDS) {
        eprintln!(
            "bootstrap.dcs.ttl: a dead primary can cost {ttl}; without that line it is {TTL_SECONDS} s"
        );
    }
    if !settings.ignored.is_empty() {
        eprintln!("without effect for now: {}", settings.ignored.join(", "));
    }
    print(&format!(
        "valid: member {} of {}, PostgreSQL of {}",
        settings.name,
        settings.scope,
        programs.display()
    ))
}

/// These members, or all, as far as they have this role, and where their agents are; the leader last.
fn members(
    contents: &Contents,
    wanted: &[String],
    role: dsn::Role,
) -> Result<Vec<(String, String)>, Failure> {
    let all: Vec<String> = contents.members.keys().cloned().collect();
    let wanted = if wanted.is_empty() { &all } else { wanted };
    let place = |name: &String| {
        let address = contents.members.get(name).and_then(Member::api_address);
        let missing = || Failure(Code::NotDone, format!("{name} is not there: its agent has to run"));
        Ok((name.clone(), address.ok_or_else(missing)?))
    };
    let mut members = wanted.iter().map(place).collect::<Result<Vec<_>, Failure>>()?;
    members.retain(|(name, _)| role.fits(contents, name));
    if members.is_empty() {
        return Err(Failure(Code::NotDone, "no such member is there".to_owned()));
    }
    let leads = |name: &String| contents.leader.as_ref().is_some_and(|(leader, _)| leader == name);
    members.sort_by_key(|(name, _)| leads(name));
    Ok(members)
}

/// What the store says of a cluster.
struct Found {
    contents: Contents,
    /// The end of the primary's WAL, as last published.
    end: Lsn,
    /// The records; none of them if one that decides makes no sense.
    view: View,
}

/// A client of the store, on a member's own host of the one that its agent uses.
fn client(settings: &Settings) -> Result<Client, Failure> {
    let data_dir = &settings.postgres.data_dir;
    let data_dir = data_dir.canonicalize().unwrap_or_else(|_| data_dir.clone());
    let cluster = upkeep::earlier(&directories::run_dir_of(&data_dir));
    let config = Config { try_timeout: TRY, cluster, ..settings.etcd.clone() };
    Client::adaptive(config).map_err(|error| Failure(Code::NotDone, error.to_string()))
}

/// Reads everything of a cluster. One of which there is nothing at all has most likely another name.
async fn find(settings: &Settings) -> Result<Found, Failure> {
    cluster(settings).await.map(|(found, _)| found)
}

/// The same, with the revision of each key.
async fn cluster(settings: &Settings) -> Result<(Found, Vec<(Vec<u8>, i64)>), Failure> {
    let (found, entries) = store(settings).await?;
    if entries.is_empty() {
        let (scope, prefix) = (&settings.scope, &settings.prefix);
        let why = format!("no cluster {scope:?} is in the store: nothing is below {prefix}");
        return Err(Failure(Code::NotDone, why));
    }
    Ok((found, entries))
}

/// Reads everything that is below a cluster's prefix, be it nothing; also the revision of each key.
async fn store(settings: &Settings) -> Result<(Found, Vec<(Vec<u8>, i64)>), Failure> {
    let paths = Paths { prefix: settings.prefix.clone() };
    let deadline = Instant::now() + Duration::from_secs(3);
    let range = client(settings)?
        .read(Keys::prefix(paths.prefix.clone()), deadline)
        .await
        .map_err(|error| Failure(Code::Unreachable, error.to_string()))?;
    crate::daemon::formats::check_records(&paths, &range.entries)
        .map_err(|why| Failure(Code::NotDone, why))?;
    let directory = Directory::default();
    see_all(&paths, &directory, &range.entries);
    let beat = range.entries.iter().find(|entry| paths.meaning(&entry.key) == Meaning::Record(Key::Beat));
    let end = match beat.map(|entry| decode(&Key::Beat, &entry.key, &entry.value)) {
        Some(Ok(Record::Beat(beat))) => beat.end,
        Some(_) | None => Lsn(0),
    };
    let contents = directory.lock().clone();
    let view = view(&paths, &range.entries, range.header.revision, &Told::default()).unwrap_or_default();
    let keys = range.entries.iter().map(|entry| (entry.key.clone(), entry.mod_revision)).collect();
    Ok((Found { contents, end, view }, keys))
}

impl http::Error {
    /// For the user, who asked a member there for something.
    fn at(self, address: &str) -> Failure {
        match self {
            Self::NotSent(why) => Failure(Code::Unreachable, format!("{address}: {why}")),
            Self::Unknown(why) => Failure(Code::Unknown, format!("{address}: {why}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_has_a_man_page() {
        let dir = std::env::temp_dir().join(format!("primacy-man-{}", std::process::id()));
        man(&dir).expect("pages");
        let page = std::fs::read_to_string(dir.join("primacy-edit-config.1")).expect("a page");
        assert!(page.contains("Put this YAML file in its place"), "{page}");
        std::fs::remove_dir_all(dir).expect("removed");
    }

    #[test]
    fn a_reader_that_has_read_enough_is_no_failure() {
        assert!(printed(Ok(())).is_ok());
        assert!(printed(Err(ErrorKind::BrokenPipe.into())).is_ok());
        let Failure(code, why) = printed(Err(ErrorKind::StorageFull.into())).expect_err("a full disk");
        assert_eq!(code, Code::NotDone, "{why}");
    }
}
