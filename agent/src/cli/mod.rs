//! The command line. Commands print their results to stdout and everything else to stderr; see [`Code`] for the exit
//! codes.

mod adopt_args;
mod args;
pub(crate) mod arguments;
mod backup;
mod backup_args;
mod cluster;
mod config_patch;
mod connecting;
mod doctor;
mod dsn;
mod dynamic;
mod etcd;
mod etcd_args;
mod events;
mod explain;
mod failover;
mod forget;
mod generate;
pub(crate) mod help;
mod history;
mod init;
mod join;
mod list;
mod offline;
mod pause;
mod playground;
mod procedure;
mod provision;
mod proxy;
mod query;
mod reconnect_poolers;
mod reinit;
mod reload;
mod replace_pods;
mod restart;
mod rotate;
mod setup_proxy;
mod standby_cluster;
mod stolon;
mod survey;
mod switchover;
mod terminal;
mod token;
mod tree;
mod upgrade;
mod upgrade_postgres;
mod validate;
mod version;

use args::Members;
pub(crate) use args::{Cli, Command};
use clap::CommandFactory as _;
pub(crate) use failure::Code;
use failure::Failure;
use primacy_features::command::failure;
use std::io::Write as _;
use std::path::Path;

/// Runs any command except `agent`, and returns its exit code.
pub(crate) async fn run(command: Command) -> Code {
    if let Some(Err(failure)) = own_member(&command).map(cluster::check_member) {
        // For `doctor`, the code 1 would mean a warning.
        let code = failure.report();
        return if matches!(command, Command::Doctor(_)) { Code::Unknown } else { code };
    }
    let result = match command {
        Command::Agent { .. } => unreachable!("main starts the agent"),
        Command::Validate { config, ignore_listen_port, strict } => {
            validate::run(config.as_deref(), ignore_listen_port, strict).await
        }
        Command::Proxy(args) => proxy::run(&args).await,
        Command::SetupProxy(args) => setup_proxy::run(&args).await,
        Command::ReconnectPoolers(args) => reconnect_poolers::run(&args).await,
        Command::Init(args) => init::run(&args).await,
        Command::Join(args) => join::run(&args).await,
        Command::Token(args) => token::run(&args).await,
        Command::Rotate(args) => rotate::run(&args).await,
        Command::Playground(args) => playground::run(&args).await,
        Command::GenerateConfig(args) => generate::run(&args),
        Command::Completions { shell } => completions(shell),
        Command::Man { dir } => man(&dir),
        Command::Version(of) => version::run(&of).await,
        Command::List(args) => list::list(&args, list::Order::ByName).await,
        Command::Topology(args) => list::list(&args, list::Order::LeaderFirst).await,
        Command::Doctor(args) => return doctor::run(&args).await,
        Command::Dsn { to, client } => dsn::run(&to, client).await,
        Command::Query(args) => query::run(&args).await,
        Command::History(args) => history::history(&args).await,
        Command::Events(args) => events::events(&args).await,
        Command::Explain(args) => explain::run(&args),
        Command::Switchover(args) => switchover::run(&args).await,
        Command::Flush(args) => flush(&args.of).await,
        Command::Failover(args) => failover::run(&args).await,
        Command::PromoteCluster(args) => standby_cluster::promote(&args).await,
        Command::DemoteCluster(args) => standby_cluster::demote(&args).await,
        Command::Pause(args) => pause::pause(&args).await,
        Command::Resume { cluster, .. } => pause::resume(&cluster).await,
        Command::ShowConfig(args) => dynamic::show(&args).await,
        Command::EditConfig(args) => dynamic::edit(&args).await,
        Command::Reload(args) => reload::run(&args).await,
        Command::Restart(args) => restart::run(&args).await,
        Command::Upgrade(args) => upgrade::run(&args).await,
        Command::UpgradePostgres(args) => upgrade_postgres::run(&args).await,
        Command::ReplacePods(args) => replace_pods::run(&args).await,
        Command::Reinit(args) => reinit::run(&args).await,
        Command::Backup(command) => backup::run(&command).await,
        Command::Restore(args) => backup::restore::run(&args).await,
        Command::Procedure(args) => procedure::run(&args).await,
        Command::Etcd(command) => etcd::run(&command).await,
        Command::RebuildStore(args) => offline::rebuild(&args).await,
        Command::Forget(args) => forget::run(&args).await,
        Command::Remove(args) => offline::remove(&args).await,
        Command::Adopt { cluster, args } => offline::adopt(&cluster, &args).await,
    };
    match result {
        Ok(()) => Code::Done,
        Err(failure) => failure.report(),
    }
}

/// The configuration of a command that acts on the member that the configuration describes.
fn own_member(command: &Command) -> Option<&args::Cluster> {
    match command {
        Command::Adopt { cluster, .. } => Some(cluster),
        Command::Doctor(args) => Some(&args.shown.cluster),
        Command::Events(args) if args.member.is_none() => Some(&args.cluster),
        Command::Explain(args) => Some(&args.cluster),
        Command::RebuildStore(args) => Some(&args.cluster),
        Command::Reinit(args) if args.of.cluster.scope.is_none() => Some(&args.of.cluster),
        Command::Rotate(args) => Some(&args.cluster),
        Command::Token(args) => Some(&args.cluster),
        Command::Upgrade(args) if !args.preflight => Some(&args.cluster),
        _ => None,
    }
}

fn completions(shell: clap_complete::Shell) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "primacy", &mut script);
    terminal::check_write(std::io::stdout().write_all(&script))
}

fn man(dir: &Path) -> Result<(), Failure> {
    let written = std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(Cli::command(), dir));
    written.map_err(|error| Failure::not_done(format!("could not write to {}: {error}", dir.display())))
}

/// As in patronictl, the kind of action to cancel is a positional argument beside the member names.
async fn flush(args: &Members) -> Result<(), Failure> {
    let is_action = |word: &String| ["restart", "switchover"].contains(&word.as_str());
    let (settings, words) =
        match args.cluster.scope.clone().filter(|first| is_action(first) && args.members.is_empty()) {
            Some(action) => {
                (cluster::settings(&args::Cluster { scope: None, ..args.cluster.clone() })?, vec![action])
            }
            None => cluster::settings_and_names(args)?,
        };
    let (actions, names): (Vec<_>, Vec<_>) = words.into_iter().partition(is_action);
    match (actions.concat().as_str(), names.is_empty()) {
        ("restart", _) => restart::flush(&settings, &names).await,
        ("switchover", true) => switchover::flush(&settings).await,
        ("switchover", false) => {
            Err(Failure::not_done("a switchover applies to the whole cluster; omit the member names"))
        }
        (_, _) => Err(Failure::not_done("name the scheduled action to cancel: restart or switchover")),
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
        assert!(page.contains("Replace the whole configuration"), "{page}");
        std::fs::remove_dir_all(dir).expect("removed");
    }
}
