//! Starting and stopping the server, and opening and closing its sources of WAL.

use crate::control::Control;
use crate::data::{Found, LIFTED, SIGNAL, UNKEPT};
use crate::progress::{Work, pulse};
use crate::sources::Sources;
use crate::sql::Standing;
use crate::wal::begin_of;
use crate::{Error, Forks, Instant, Postgres, Runner, Upstream, files};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::fs;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{sleep, timeout_at};

/// How often something is looked at that tells nobody when it changes.
const LOOK: Duration = Duration::from_millis(10);
/// A log of PostgreSQL's that is larger when it is started gives way to a new one.
const LOG_BYTES_MAX: u64 = 64 << 20;
/// For so long is a connection waited for that nobody takes, before the process is looked at again.
const KNOCK: Duration = Duration::from_secs(2);
/// Between two looks at the process table.
const APART: Duration = Duration::from_millis(100);
/// For so long may walsenders send the shutdown checkpoint, and the archiver archive, once it is written. They end by
/// themselves then. A receiver, or an archive, that takes longer is waited for by nobody (hazard D10).
const GRACE: Duration = Duration::from_secs(1);

/// So far above its own timeline may a promotion go: each one between costs a file, and a forged record may name
/// billions.
const SKIPPED_MAX: u32 = 10_000;

/// A standby that recovers, and for so long hasn't come to the next segment, may lack WAL that only a source has.
const DRY: Duration = Duration::from_secs(5);

/// A stream that goes on for so long after its source was taken away, and replay that waits for so long, are held up.
const LINGERS: Duration = Duration::from_millis(300);

/// What brings WAL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Carrier {
    /// The walreceiver of this number.
    Stream(u32),
    /// A command that fetches it from an archive.
    Command,
}

/// In the title of the process that recovers.
const STARTUP: &str = "startup";

impl Postgres {
    /// Starts in recovery without a source of WAL, and waits until it takes connections; or until it may never do so
    /// without a source. Streaming begins anew at the start of a segment: who is killed just then has the beginning of it
    /// on the new timeline and all of it on the old one, and reads the new one.
    ///
    /// # Errors
    /// If it doesn't come up by the deadline.
    pub async fn start_standby(&self, runner: &impl Runner, by: Instant) -> Result<(), Error> {
        if !files::is_there(&self.settings.data_dir.join(SIGNAL))? {
            files::replace(&self.settings.data_dir.join(UNKEPT), b"")?;
        }
        (self.known().closed, self.known().leads) = (false, false);
        self.write_config().await?;
        self.settings.remove_placeholders()?;
        self.settings.remove_half_segments(by).await?;
        files::replace(&self.settings.data_dir.join(SIGNAL), b"")?;
        files::remove(&self.settings.data_dir.join(LIFTED))?;
        self.start(runner, false, by).await
    }

    /// Starts writable, on the timeline it has, and waits until it takes connections. Nothing is archived until
    /// [`Postgres::open_archive`] is called, and where commits wait for standbys no client is let in until [`Postgres::require`] is.
    ///
    /// # Errors
    /// If it doesn't come up by the deadline.
    pub async fn start_in_place(&self, runner: &impl Runner, by: Instant) -> Result<(), Error> {
        (self.known().closed, self.known().leads) = (self.settings.synchronous, true);
        self.write_config().await?;
        files::remove(&self.settings.data_dir.join(LIFTED))?;
        files::remove(&self.settings.data_dir.join(SIGNAL))?;
        self.start(runner, true, by).await
    }

    async fn start(&self, runner: &impl Runner, primary: bool, by: Instant) -> Result<(), Error> {
        // Nothing of it runs, so whatever these files say is of the past. PostgreSQL would respect a number that another
        // process of this user has by now, as after a power cut.
        files::remove(&self.settings.data_dir.join("postmaster.pid"))?;
        self.remove_socket_locks().await?;
        let log = self.log();
        if let Err(error) = files::rotate(&log, LOG_BYTES_MAX) {
            tracing::warn!(%error, "PostgreSQL's log goes on growing");
        }
        let control = self.settings.control(by).await?;
        let mut work = self.begin("start PostgreSQL");
        let mut argv = self.argv();
        if !primary {
            argv.extend(self.settings.raised(&control.least, by).await?);
        }
        runner.start(argv, log, primary).await.map_err(Error::runner("start PostgreSQL"))?;
        let mut title = (None, Instant::now());
        loop {
            // Whoever tries before costs it a process, while it has other things to do.
            if self.takes_connections() || Instant::now() >= by {
                match self.knock(by.min(Instant::now() + KNOCK)).await {
                    Ok(()) => {
                        self.keep_lines().await;
                        return Ok(());
                    }
                    Err(why) if Instant::now() >= by => return Err(why),
                    Err(_) => {}
                }
            }
            if !runner.any_left().await.map_err(Error::runner("look for PostgreSQL"))? {
                let why = self.notice_rejection().unwrap_or_else(|| self.last_words());
                return Err(Error::Unfit(format!("PostgreSQL ended at its start: {why}")));
            }
            let recovers = self.watch_start(&control, &mut work);
            work.check()?;
            if recovers != title.0 {
                title = (recovers, Instant::now());
            } else if !primary && recovers.is_some() && title.1.elapsed() >= DRY {
                return Ok(());
            }
            sleep(LOOK).await;
        }
    }

    /// How far recovery is, and whether anything moves. At its end the checkpointer works, and the startup process waits
    /// for it. One that waits for WAL does nothing, however often it looks.
    ///
    /// Says what the startup process shows that it does, if there is one.
    fn watch_start(&self, control: &Control, work: &mut Work) -> Option<String> {
        let postmaster = self.postmaster()?;
        let children = children(postmaster).ok().flatten().unwrap_or_default();
        let Some((startup, title)) = children.iter().find(|(_, title)| title.contains(STARTUP)) else {
            work.feel(pulse(postmaster.unsigned_abs()));
            return None;
        };
        if let Some(lsn) =
            title.split_whitespace().next_back().and_then(|name| begin_of(name, control.segment))
        {
            work.tell(|progress| {
                progress.position = Some(lsn);
                progress.done_bytes = lsn.saturating_sub(control.redo.lsn);
            });
        }
        if !title.contains("waiting for") {
            let checkpointer = children.iter().find(|(_, title)| title.contains("checkpointer"));
            let pulses = [Some(*startup), checkpointer.map(|(pid, _)| *pid)].map(|pid| pid.and_then(pulse));
            work.feel(Some(pulses.into_iter().flatten().collect()));
        }
        Some(title.clone())
    }

    /// The process that recovers, and what it shows that it does.
    pub(crate) fn startup(&self) -> Option<(u32, String)> {
        let children = children(self.postmaster()?).ok()??;
        children.into_iter().find(|(_, title)| title.contains(STARTUP))
    }

    /// Where PostgreSQL's output goes.
    pub fn log(&self) -> PathBuf {
        self.settings.run_dir.join("postgres.log")
    }

    /// The last thing that PostgreSQL couldn't do, if that is at the end of its log. Nothing else of its output is
    /// told: it may hold secrets of the user's.
    pub fn last_failure(&self) -> Option<String> {
        let text = files::tail(&self.log(), 2_000);
        text.lines().rev().find(|line| line.contains("FATAL:")).map(str::to_owned)
    }

    fn last_words(&self) -> String {
        let text = files::tail(&self.log(), 2_000);
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(4)..].join("; ")
    }

    /// Asks for an orderly shutdown, and waits for nothing.
    ///
    /// # Errors
    /// If the signal can't be sent.
    pub fn interrupt(&self) -> Result<(), Error> {
        self.signal(Signal::INT).map(drop)
    }

    /// Shuts down in order. Whoever hangs on when all is written is killed after a while: an archive command, or a
    /// walsender whose receiver says nothing. At the deadline everything is. So this ends with no process left, or fails.
    ///
    /// # Errors
    /// If processes are left even then.
    pub async fn stop(&self, runner: &impl Runner, by: Instant) -> Result<(), Error> {
        // Without a postmaster the others end by themselves, or are killed.
        self.interrupt()?;
        let gone = async {
            while self.postmaster().is_some() || !matches!(runner.any_left().await, Ok(false)) {
                sleep(LOOK).await;
            }
        };
        let rested = async {
            loop {
                self.rests().await;
                sleep(GRACE).await;
                // It may have been just about to start.
                if self.is_at_rest().await {
                    break;
                }
            }
            tracing::warn!("PostgreSQL is shut down, but not all of its processes end: kills them");
        };
        let ended = timeout_at(by, async {
            tokio::select! {
                biased;
                () = gone => true,
                () = rested => false,
            }
        });
        if !matches!(ended.await, Ok(true)) {
            runner.kill_all().await.map_err(Error::runner("kill PostgreSQL"))?;
        }
        Ok(())
    }

    /// Waits until `pg_control` says that it is shut down: then the last checkpoint is written, and no session is left.
    async fn rests(&self) {
        let control = self.settings.data_dir.join("global/pg_control");
        let mut known = None;
        loop {
            let written = fs::metadata(&control).and_then(|file| file.modified()).ok();
            if written.is_none() || written != known {
                known = written;
                if self.is_at_rest().await {
                    return;
                }
            }
            sleep(APART).await;
        }
    }

    async fn is_at_rest(&self) -> bool {
        let said = self.settings.control(Instant::now() + GRACE).await;
        said.is_ok_and(|control| control.clean)
    }

    /// The postmaster's process as its own file names it; none if there is no file.
    pub fn postmaster(&self) -> Option<i32> {
        find_postmaster(&self.settings.data_dir).map(|(pid, _)| pid)
    }

    /// Whether it says so itself, as `pg_ctl` asks it.
    fn takes_connections(&self) -> bool {
        let text = fs::read_to_string(self.settings.data_dir.join("postmaster.pid")).unwrap_or_default();
        text.lines().nth(7).is_some_and(|state| matches!(state.trim(), "ready" | "standby"))
    }

    /// Makes PostgreSQL read its configuration again.
    pub(crate) fn reload(&self) -> Result<(), Error> {
        if self.signal(Signal::HUP)? { Ok(()) } else { Err(Error::Unfit("no postmaster runs".to_owned())) }
    }

    /// Says whether there was a postmaster.
    fn signal(&self, signal: Signal) -> Result<bool, Error> {
        let Some((_, postmaster)) = find_postmaster(&self.settings.data_dir) else { return Ok(false) };
        match pidfd_send_signal(&postmaster, signal) {
            Ok(()) => Ok(true),
            Err(rustix::io::Errno::SRCH) => Ok(false),
            Err(why) => Err(Error::Io { what: "signal the postmaster".to_owned(), why: why.into() }),
        }
    }

    /// Takes WAL from another member, through a slot of its own there if it can have one, and from the user's archive
    /// what belongs to this history. No restart, no session is cut; a stream from just there goes on.
    ///
    /// # Errors
    /// If the configuration can't be written, or no server runs that could read it. If WAL that it had not archived as a
    /// primary can't be kept.
    pub async fn follow(&self, source: &Upstream, history: &Forks, by: Instant) -> Result<(), Error> {
        let unkept = self.settings.data_dir.join(UNKEPT);
        if files::is_there(&unkept)? {
            // What it hadn't archived as a primary, a standby removes without a word, as soon as it gets WAL. Before that it
            // may lead again and archive it itself, so its start waits for no copy, nor for room for one.
            self.keep_unarchived(by).await?;
            files::remove(&unkept)?;
        }
        let restore = self.settings.restore(history, by).await?;
        self.settings.write_passfile()?;
        // Without one, a session that is gone without the source's knowing would count beside the new one. A new primary has made
        // it, as a rule, and commits wait for whoever asks first.
        let needed = self.settings.synchronous;
        let slot = needed || self.ask_for_slot(source, by).await;
        self.settings.write_sources(&Sources::Open { source, slot, restore }).await?;
        self.reload()?;
        if needed {
            self.ask_for_slot(source, by).await;
        }
        if let Err(error) = self.leave_slots(by).await {
            tracing::warn!(%error, "some slots of an earlier reign still keep WAL");
        }
        Ok(())
    }

    /// Closes every source of WAL and proves it. How far the WAL goes is to be asked afterwards.
    ///
    /// Proved is: a fresh session shows the empty settings and another time of loading; and at two looks there is no
    /// walreceiver among the processes (one that is just connecting is in no view), and nothing is being fetched from an
    /// archive. From here on nothing is archived either.
    ///
    /// # Errors
    /// If it can't be proved by the deadline; WAL may go on arriving then.
    pub async fn close_sources(&self, by: Instant) -> Result<(), Error> {
        let before = self.loaded_at(by).await?;
        self.settings.write_sources(&Sources::Closed).await?;
        self.reload()?;
        while !self.sources_are_closed(&before, by).await? {
            wait(by, "close the sources of WAL").await?;
        }
        let closed = Instant::now();
        let mut clear_since: Option<Instant> = None;
        loop {
            let carrier = self.carrier()?;
            match (carrier, clear_since) {
                (None, Some(since)) if Instant::now() >= since + APART => return Ok(()),
                (None, Some(_)) => {}
                (None, None) => clear_since = Some(Instant::now()),
                (Some(carrier), _) => {
                    clear_since = None;
                    if closed.elapsed() >= LINGERS {
                        self.end_stream(carrier)?;
                    }
                }
            }
            wait(by, "stop what brings WAL").await?;
        }
    }

    /// What still brings WAL: a walreceiver, by the title PostgreSQL gives its processes, or the process that replays, if it
    /// is running a command.
    fn carrier(&self) -> Result<Option<Carrier>, Error> {
        let none = || Error::Unfit("no postmaster runs".to_owned());
        let postmaster = self.postmaster().ok_or_else(none)?;
        for (child, title) in children(postmaster)?.ok_or_else(none)? {
            if title.contains("walreceiver") {
                return Ok(Some(Carrier::Stream(child)));
            }
            // One that has ended meanwhile runs nothing any more.
            if title.contains(": startup") && children(child)?.is_some_and(|own| !own.is_empty()) {
                return Ok(Some(Carrier::Command));
            }
        }
        Ok(None)
    }

    /// The process that replays ends the walreceiver when its settings change; but not while it is paused, or waits for
    /// somebody who reads old rows. When it goes on, it reads its settings before it asks for another one.
    fn end_stream(&self, carrier: Carrier) -> Result<(), Error> {
        let Carrier::Stream(child) = carrier else { return Ok(()) };
        let pid = i32::try_from(child).ok().and_then(Pid::from_raw);
        // The number may be another's by now: the handle comes first, and then whose it is.
        let Some(handle) = pid.and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok()) else {
            return Ok(());
        };
        if self.carrier()? == Some(carrier) {
            pidfd_send_signal(&handle, Signal::TERM).unwrap_or_default();
        }
        Ok(())
    }

    /// Promotes onto just this timeline. Nothing is archived until [`Postgres::open_archive`] is called, and where commits wait for
    /// standbys clients have to go, and aren't let in again until [`Postgres::require`] is.
    ///
    /// PostgreSQL takes the number above the highest of which it knows a history file; so the numbers in between get
    /// empty ones first. So do lower ones that were skipped before this copy was made: who comes back from an older timeline asks
    /// for each number in between, and can't follow without it.
    ///
    /// # Errors
    /// If it isn't writable by the deadline, or replays nothing more, or is on another timeline; then it may be writable all
    /// the same. If the timeline is out of reach; nothing was done then.
    pub async fn promote(&self, timeline: u32, by: Instant) -> Result<(), Error> {
        let standing = self.probe(by).await?;
        let own = standing.position.timeline;
        if timeline.saturating_sub(own) > SKIPPED_MAX {
            return Err(Error::Unfit(format!("timeline {timeline} is more than {SKIPPED_MAX} above {own}")));
        }
        // No file of an archive's may have a say in the number, and nothing of the new timeline goes there yet. Without an
        // archive there is nothing to close: PostgreSQL ends its walreceiver itself.
        let archive = standing.archives || self.settings.restore_command.is_some();
        if archive && !self.settings.says(&Sources::Closed)? {
            self.close_sources(by).await?;
        }
        let lowest = own.saturating_sub(SKIPPED_MAX).max(2);
        let others = (lowest..timeline).filter(|other| *other != own);
        let names = others.map(|other| format!("{other:08X}.history")).collect();
        files::make_empty(self.settings.data_dir.join("pg_wal"), names).await?;
        let closed = if self.settings.synchronous { Some(self.close(by).await?) } else { None };
        self.execute("promote", "SELECT pg_promote(false)", by).await?;
        if standing.paused {
            // The promotion ends the pause by itself, but a second later; it may have done so by now.
            self.execute("resume replay", "SELECT pg_wal_replay_resume()", by).await.unwrap_or_default();
        }
        let (asked, mut work) = (Instant::now(), self.begin("replay what is left of the WAL"));
        let mut waits: Option<Instant> = None;
        loop {
            if let Some(reached) = self.written_timeline(by).await? {
                if reached != timeline {
                    let why = format!("promoted to timeline {reached} instead of {timeline}");
                    return Err(Error::Unfit(why));
                }
                return if let Some(closed) = closed { self.end_clients(&closed, by).await } else { Ok(()) };
            }
            // Whoever waits for a moment only needs no help.
            let long = asked.elapsed() >= LINGERS;
            waits =
                if long && self.waits_for_readers(by).await? { waits.or(Some(Instant::now())) } else { None };
            if waits.is_some_and(|since| since.elapsed() >= LINGERS) {
                self.end_readers(by).await?;
            }
            work.feel(self.startup().and_then(|(startup, _)| pulse(startup)));
            work.check()?;
            wait(by, "promote").await?;
        }
    }

    /// Looks at the instance, running or not.
    ///
    /// # Errors
    /// If it runs and doesn't answer, or can't be read.
    pub async fn look(
        &self,
        runner: &impl Runner,
        by: Instant,
    ) -> Result<Result<Box<Standing>, Found>, Error> {
        if runner.any_left().await.map_err(Error::runner("look for PostgreSQL"))? {
            return self.probe(by).await.map(|probe| Ok(Box::new(probe)));
        }
        self.inspect(by).await.map(Err)
    }
}

/// Its children, and the titles PostgreSQL gives them. One that has ended meanwhile is none any more.
fn children(parent: impl std::fmt::Display) -> Result<Option<Vec<(u32, String)>>, Error> {
    let numbers = files::read(Path::new(&format!("/proc/{parent}/task/{parent}/children")))?;
    let Some(numbers) = numbers else { return Ok(None) };
    let children = numbers.split_whitespace().filter_map(|number| {
        let title = fs::read(format!("/proc/{number}/cmdline")).ok()?;
        let title = String::from_utf8_lossy(&title).trim_end_matches(['\0', ' ']).to_owned();
        Some((number.parse().ok()?, title))
    });
    Ok(Some(children.collect()))
}

/// The number in the file may be another process's by now. So the handle comes first: what is read then is about the
/// process that it means, or the handle means none any more.
pub(crate) fn find_postmaster(data_dir: &Path) -> Option<(i32, OwnedFd)> {
    let text = fs::read_to_string(data_dir.join("postmaster.pid")).ok()?;
    let pid = text.lines().next()?.trim().parse::<i32>().ok().filter(|pid| *pid > 1)?;
    let handle = pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()?;
    let works_here = fs::read_link(format!("/proc/{pid}/cwd")).ok()? == fs::canonicalize(data_dir).ok()?;
    let program = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
    let name = program.file_name()?.to_string_lossy().into_owned();
    // After an upgrade of the package the file of a running program is "deleted".
    let is_postgres = name == "postgres" || name == "postgres (deleted)";
    (works_here && is_postgres).then_some((pid, handle))
}

pub(crate) async fn wait(by: Instant, what: &'static str) -> Result<(), Error> {
    if Instant::now() >= by {
        return Err(Error::TimedOut(what));
    }
    sleep(LOOK).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::find_postmaster;
    use std::fs;
    use std::process::Command;

    #[test]
    fn a_stranger_with_the_postmaster_s_number_is_none() {
        let dir = std::env::temp_dir().join(format!("primacy-postmaster-{}", std::process::id()));
        let (data, elsewhere, program) = (dir.join("data"), dir.join("elsewhere"), dir.join("postgres"));
        fs::create_dir_all(&data).unwrap();
        fs::create_dir_all(&elsewhere).unwrap();
        fs::copy(fs::canonicalize("/bin/sleep").unwrap(), &program).unwrap();
        let sleep = std::path::Path::new("sleep");
        for (program, place, found) in
            [(program.as_path(), &data, true), (&program, &elsewhere, false), (sleep, &data, false)]
        {
            let mut child = Command::new(program).arg("60").current_dir(place).spawn().unwrap();
            fs::write(data.join("postmaster.pid"), format!("{}\n{}\n", child.id(), data.display())).unwrap();
            let postmaster = find_postmaster(&data).map(|(pid, _)| pid.unsigned_abs());
            assert_eq!(postmaster.is_some_and(|pid| pid == child.id()), found, "{}", program.display());
            child.kill().unwrap();
            child.wait().unwrap();
            assert!(find_postmaster(&data).is_none(), "it is gone");
        }
        fs::remove_dir_all(dir).unwrap();
    }
}
