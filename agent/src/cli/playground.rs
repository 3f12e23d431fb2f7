//! `primacy playground`: runs a disposable cluster until a signal arrives.

use super::failure::Failure;
use super::provision::quoted;
use super::terminal::print;
use futures_util::future::select_all;
use primacy_features::setup::Options;
use primacy_features::setup::playground::{Playground, RESTART_DELAY};
use std::path::PathBuf;
use tokio::signal::unix::{SignalKind, signal};

/// The arguments of `playground`.
#[derive(Debug, clap::Args)]
pub(crate) struct PlaygroundArgs {
    /// Use the first 12 free ports from this one on
    #[arg(long, default_value_t = 15432, value_parser = clap::value_parser!(u16).range(1024..))]
    port: u16,
    /// The directory of PostgreSQL's programs [default: the one on the PATH, or the newest installed version]
    #[arg(long, value_name = "DIR")]
    bin_dir: Option<PathBuf>,
    /// The etcd program [default: etcd on the PATH]
    #[arg(long, value_name = "FILE")]
    etcd_bin: Option<PathBuf>,
}

pub(super) async fn run(args: &PlaygroundArgs) -> Result<(), Failure> {
    let kinds = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup(), SignalKind::quit()];
    let mut signals =
        kinds.map(signal).into_iter().collect::<Result<Vec<_>, _>>().map_err(Failure::not_done)?;
    let mut playground = Playground::new()?;
    let options =
        Options { bin_dir: args.bin_dir.clone(), etcd_bin: args.etcd_bin.clone(), ..Options::default() };
    let work = async {
        playground.start(&options, args.port).await?;
        print(&guide(&playground))?;
        Ok(playground.supervise().await?)
    };
    tokio::select! {
        biased;
        _ = select_all(signals.iter_mut().map(|signal| Box::pin(signal.recv()))) => Ok(()),
        result = work => result,
    }
}

fn guide(playground: &Playground) -> String {
    let first = &playground.members[0];
    let servers: Vec<String> =
        playground.members.iter().map(|member| member.settings.postgres.connect.to_string()).collect();
    let password = first.settings.postgres.superuser.password.as_deref().unwrap_or_default();
    let dashboard = first.settings.rest.endpoint();
    let [config, dir] = [&first.config, &playground.dir].map(|path| quoted(&path.to_string_lossy()));
    format!(
        "
The playground is running. Ctrl-C stops it and deletes all its data.

Dashboard: {dashboard}/ui
Your browser will warn about the certificate, which the playground's own CA has issued.

In another terminal, try:

  export PRIMACY_CONFIG={config}
  primacy list
  psql 'postgresql://postgres:{password}@{}/postgres?target_session_attrs=read-write'
  primacy switchover --force
  kill -9 $(cat {dir}/primary/agent.pid)    # a failover; the agent restarts after {} s
  primacy history
  tail -f {dir}/db?/agent.log
",
        servers.join(","),
        RESTART_DELAY.as_secs()
    )
}
