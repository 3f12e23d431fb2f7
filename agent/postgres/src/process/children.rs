//! The postmaster's children, identified by their process titles.
//!
//! A title is `postgres: CLUSTER_NAME: KIND ACTIVITY`. For a client, role, database and host take the place of the kind. Users choose
//! those names, so no substring identifies a process.

use crate::error::Error;
use crate::process::Postmaster;
use primacy_os::proc;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Startup,
    Checkpointer,
    WalReceiver,
    WalSender,
    WalSummarizer,
    SlotSync,
    Client,
    Other,
}

/// A process, together with its parent as a protection against reused process IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Process {
    pub pid: u32,
    parent: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Child {
    pub process: Process,
    pub kind: Kind,
    /// The title without the cluster name.
    pub title: String,
}

impl Child {
    /// Whether this client backend has logged in as the role.
    pub(crate) fn has_role(&self, role: &str) -> bool {
        self.title.strip_prefix(role).is_some_and(|rest| rest.starts_with(' '))
    }

    /// What the title of a client backend or WAL sender shows after the host. Empty if `update_process_title` is off.
    pub(crate) fn activity(&self) -> &str {
        self.title.rsplit([')', ']']).next().unwrap_or_default().trim()
    }
}

impl Process {
    /// Whether the process is still a child of its parent, which it is until the parent has noticed its exit.
    pub(crate) fn exists(self) -> bool {
        proc::stat(self.pid).is_ok_and(|stat| stat.ppid.unsigned_abs() == self.parent)
    }

    /// Sends a signal, unless the process has exited.
    pub(crate) fn signal(self, signal: Signal) {
        let pid = Pid::from_raw(self.pid.cast_signed());
        if let Some(handle) = pid.and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok())
            && self.exists()
        {
            pidfd_send_signal(&handle, signal).unwrap_or_default();
        }
    }
}

impl Postmaster {
    pub(crate) fn children(&self) -> Result<Vec<Child>, Error> {
        let none = || Error::Unfit("PostgreSQL is not running".to_owned());
        let processes = children_of(self.pid().ok_or_else(none)?.unsigned_abs())?.ok_or_else(none)?;
        let titled = processes.into_iter().map(|process| (process, proc::title(process.pid)));
        Ok(classify(titled.collect()))
    }

    /// The postmaster's children of one kind; empty if the postmaster has exited.
    pub(crate) fn children_of_kind(&self, kind: Kind) -> impl Iterator<Item = Child> + use<> {
        self.children().unwrap_or_default().into_iter().filter(move |child| child.kind == kind)
    }

    /// The WAL writer, which runs from the end of recovery until a shutdown or crash.
    pub(crate) fn wal_writer(&self) -> Option<Child> {
        self.children_of_kind(Kind::Other).find(|child| child.title == "walwriter")
    }

    /// The startup process and its title.
    pub(crate) fn startup(&self) -> Option<(u32, String)> {
        self.children_of_kind(Kind::Startup).next().map(|child| (child.process.pid, child.title))
    }
}

/// The child processes of `parent`; `None` if it has exited.
pub(crate) fn children_of(parent: u32) -> Result<Option<Vec<Process>>, Error> {
    match proc::children(parent) {
        Ok(pids) => Ok(Some(pids.into_iter().map(|pid| Process { pid, parent }).collect())),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::io(format!("list the children of process {parent}"))(error)),
    }
}

fn classify(mut titled: Vec<(Process, String)>) -> Vec<Child> {
    titled.retain(|(_, title)| title.starts_with("postgres: "));
    // Find where the cluster name ends, although it may itself contain ": ". In the title of an auxiliary
    // process, the last ": " is the one after the cluster name.
    let prefix = titled.iter().filter_map(|(_, title)| title.rfind(": ")).min().unwrap_or_default() + 2;
    let children = titled.into_iter().map(|(process, title)| {
        let title = title.get(prefix..).unwrap_or_default().to_owned();
        let is_host = |word: &str| {
            let port = word.strip_suffix(')').and_then(|word| word.rsplit_once('('));
            word == "[local]" || port.is_some_and(|(_, port)| port.parse::<u16>().is_ok())
        };
        let kind = match (title.split(' ').next(), title.split(' ').any(is_host)) {
            (Some("walsender"), true) => Kind::WalSender,
            (_, true) => Kind::Client,
            (Some("startup"), false) => Kind::Startup,
            (Some("checkpointer"), false) => Kind::Checkpointer,
            (Some("walreceiver"), false) => Kind::WalReceiver,
            (Some("walsummarizer"), false) => Kind::WalSummarizer,
            (Some("slotsync"), false) => Kind::SlotSync,
            (_, false) => Kind::Other,
        };
        Child { process, kind, title }
    });
    children.collect()
}

#[cfg(test)]
mod tests {
    use super::{Kind, Process, classify};

    #[test]
    fn names_chosen_by_users_do_not_identify_a_process() {
        let cases = [
            ("checkpointer", Kind::Checkpointer),
            ("startup recovering 000000010000000000000003 waiting", Kind::Startup),
            ("walreceiver", Kind::WalReceiver),
            ("walsender startup ::1(4711) streaming 0/3000060", Kind::WalSender),
            ("walreceiver startup [local] idle", Kind::Client),
            ("startup a: walreceiver 10.0.0.1(4711) startup waiting", Kind::Client),
            ("autovacuum worker a: startup", Kind::Other),
        ];
        for cluster in ["", "walreceiver: ", "startup: ", "a: startup [local] b: "] {
            let process = Process { pid: 2, parent: 1 };
            let titled = cases.map(|(title, _)| (process, format!("postgres: {cluster}{title}")));
            let kinds: Vec<_> = classify(titled.into()).iter().map(|child| child.kind).collect();
            assert_eq!(kinds, cases.map(|(_, kind)| kind), "{cluster}");
        }
    }
}
