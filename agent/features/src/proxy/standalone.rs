//! `primacy proxy`: a process that only routes clients.

use super::handover::{self, Predecessor, Successor};
use super::running::{Configuration, Running};
use anyhow::{Context as _, Result, bail};
use futures_util::future::OptionFuture;
use primacy_member::log;
use primacy_os::systemd;
use rustix::process::Signal;
use std::time::Duration;
use tokio::signal::unix::{self, SignalKind};

const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// Serves until `SIGTERM` or `SIGINT`, and then drains. `SIGHUP` calls `read`, and starts a new process if the configuration or an
/// installed program needs one. `SIGUSR2` always starts one.
///
/// # Errors
/// If the proxy cannot start, or the process that has replaced it fails.
pub async fn run(
    configuration: Configuration,
    use_store: bool,
    read: impl Fn() -> Result<Configuration, String>,
) -> Result<()> {
    let mut signals = Signals::install().context("could not install a signal handler")?;
    let mut predecessor = Predecessor::adopt()?;
    log::init(&configuration.settings.log, &"proxy".into()).context("could not start logging")?;
    let running = Running::start(configuration, use_store, predecessor.as_mut()).await?;
    systemd::notify_ready();
    let result = serve(running, predecessor, &mut signals, read).await;
    log::flush(FLUSH_TIMEOUT);
    result
}

async fn serve(
    running: Running,
    mut predecessor: Option<Predecessor>,
    signals: &mut Signals,
    read: impl Fn() -> Result<Configuration, String>,
) -> Result<()> {
    // A successor that does not serve yet.
    let mut starting = None::<Successor>;
    // The last signal that it has got. If it fails, that signal may have announced the correction.
    let mut deferred = None;
    loop {
        let signal = tokio::select! {
            signal = signals.next() => signal,
            error = running.failure() => return Err(error),
            () = running.wait_for_poolers(), if predecessor.is_some() => {
                predecessor.take().into_iter().for_each(Predecessor::release);
                continue;
            }
            Some(serves) = OptionFuture::from(starting.as_mut().map(Successor::serves)) => {
                match starting.take() {
                    Some(successor) if serves => {
                        predecessor.into_iter().for_each(Predecessor::release);
                        return retire(running, successor, signals).await;
                    }
                    _ => tracing::error!("the new process has failed, so this one continues; correct the error above, and reload"),
                }
                let Some(signal) = deferred.take() else { continue };
                signal
            }
        };
        if signal == Signal::TERM {
            return stop(Some(running), starting, signals).await;
        }
        if let Some(successor) = &starting {
            successor.signal(signal);
            deferred = Some(signal);
            continue;
        }
        let is_outdated = reload(&running, &read);
        if is_outdated || signal == Signal::USR2 || handover::is_program_outdated() {
            tracing::info!("starting a new process, which takes over the ports");
            starting = running.spawn_successor().await.inspect_err(|error| tracing::error!("{error:#}")).ok();
        } else {
            running.reconnect_poolers();
        }
    }
}

/// Returns whether the configuration needs a new process.
fn reload(running: &Running, read: impl Fn() -> Result<Configuration, String>) -> bool {
    match read() {
        Ok(configuration) => running.reload(configuration),
        Err(error) => {
            tracing::error!("could not reload the configuration; keeping the previous one: {error}");
            false
        }
    }
}

/// Serves the remaining clients, and passes each signal to the `successor`.
async fn retire(mut running: Running, mut successor: Successor, signals: &mut Signals) -> Result<()> {
    tracing::info!("the new process has taken over the ports; this one serves its remaining sessions");
    tokio::select! {
        () = running.retire() => {}
        result = wait_for_stop(&mut successor, signals) => {
            result?;
            return stop(Some(running), Some(successor), signals).await;
        }
    }
    drop(running);
    tracing::info!("the last session of the replaced process has ended");
    wait_for_stop(&mut successor, signals).await?;
    stop(None, Some(successor), signals).await
}

async fn wait_for_stop(successor: &mut Successor, signals: &mut Signals) -> Result<()> {
    loop {
        tokio::select! {
            biased;
            signal = signals.next() => match signal {
                Signal::TERM => return Ok(()),
                other => successor.signal(other),
            },
            status = successor.exit() => bail!("the process that had the ports has exited ({})", status?),
        }
    }
}

async fn stop(
    mut running: Option<Running>,
    mut successor: Option<Successor>,
    signals: &mut Signals,
) -> Result<()> {
    systemd::notify_stopping();
    successor.iter().for_each(|successor| successor.signal(Signal::TERM));
    let drain = OptionFuture::from(running.as_mut().map(Running::drain));
    let exit = OptionFuture::from(successor.as_mut().map(Successor::exit));
    tokio::select! {
        _ = async { tokio::join!(drain, exit) } => {}
        () = async { while signals.next().await != Signal::TERM {} } => {}
    }
    if let Some(successor) = &mut successor {
        successor.signal(Signal::TERM);
        successor.exit().await?;
    }
    tracing::info!("proxy stopped");
    Ok(())
}

struct Signals {
    terminate: unix::Signal,
    interrupt: unix::Signal,
    hangup: unix::Signal,
    replace: unix::Signal,
}

impl Signals {
    fn install() -> std::io::Result<Signals> {
        Ok(Signals {
            terminate: unix::signal(SignalKind::terminate())?,
            interrupt: unix::signal(SignalKind::interrupt())?,
            hangup: unix::signal(SignalKind::hangup())?,
            replace: unix::signal(SignalKind::user_defined2())?,
        })
    }

    /// The next signal. `SIGINT` counts as `SIGTERM`.
    async fn next(&mut self) -> Signal {
        tokio::select! {
            _ = self.terminate.recv() => Signal::TERM,
            _ = self.interrupt.recv() => Signal::TERM,
            _ = self.hangup.recv() => Signal::HUP,
            _ = self.replace.recv() => Signal::USR2,
        }
    }
}
