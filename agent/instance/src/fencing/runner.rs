//! Starts and kills PostgreSQL through the guard, on behalf of the PostgreSQL adapter.

use super::client::GuardClient;
use primacy_core::{Epoch, Time};
use primacy_guard::wire::Start;
use primacy_postgres::Runner;
use std::ffi::OsString;
use std::path::PathBuf;

/// The adapter's [`Runner`] for one operation.
pub(crate) struct GuardRunner<'a> {
    /// The guard that runs PostgreSQL.
    pub guard: &'a GuardClient,
    /// The epoch for which the guard must be armed to start a primary.
    pub epoch: Epoch,
    /// The operation's deadline.
    pub until: Time,
    /// A replication password is configured. `PGPASSWORD` would override it in the WAL receiver.
    pub has_password: bool,
}

impl Runner for GuardRunner<'_> {
    async fn start(
        &self,
        argv: Vec<OsString>,
        preload: Option<String>,
        log: PathBuf,
        primary: bool,
    ) -> Result<(), String> {
        let argv = argv.into_iter().map(OsString::into_string).collect::<Result<Vec<_>, _>>();
        let argv =
            argv.map_err(|argument| format!("the argument {} is not valid UTF-8", argument.display()))?;
        let primary = primary.then_some(self.epoch.0);
        let mut env = environment();
        env.retain(|(name, _)| !(self.has_password && name == "PGPASSWORD"));
        // `pg_ctl` sets this variable, and `archive_command` and WAL-G may rely on it.
        let data_dir = argv.iter().skip_while(|argument| *argument != "-D").nth(1);
        env.extend(data_dir.map(|path| ("PGDATA".to_owned(), path.clone())));
        if let Some(preload) = preload {
            env.retain(|(name, _)| name != "LD_PRELOAD");
            env.push(("LD_PRELOAD".to_owned(), preload));
        }
        let start = Start { argv, env, log, primary };
        self.guard.start(start, self.until).await.map_err(|error| error.to_string())
    }

    async fn kill_all(&self) -> Result<(), String> {
        if self.guard.kill().await {
            Ok(())
        } else {
            Err("some killed processes have not exited yet".to_owned())
        }
    }

    async fn any_left(&self) -> Result<bool, String> {
        Ok(self.guard.has_running_processes().await)
    }

    fn defer_exit(&self, pid: u32) {
        primacy_guard::priority::run_when_idle(pid.cast_signed());
    }

    fn has_autogroups(&self) -> bool {
        primacy_member::host::priority::has_autogroups()
    }

    fn note_shutdown(&self) {
        self.guard.note_shutdown();
    }
}

/// The environment for PostgreSQL: the agent's own, without the variables meant for the agent. With
/// `NOTIFY_SOCKET`, for example, PostgreSQL would report its own shutdown to systemd as that of the service.
/// Whoever starts a process with it adds `PGDATA`.
pub fn environment() -> Vec<(String, String)> {
    utf8_only(std::env::vars_os()).filter(|(name, _)| is_for_postgres(name)).collect()
}

/// Drops variables that are not valid UTF-8, which the guard's protocol cannot carry.
fn utf8_only(
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> impl Iterator<Item = (String, String)> {
    variables.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)))
}

fn is_for_postgres(name: &str) -> bool {
    const PREFIXES: [&str; 3] = ["PATRONI_", "PRIMACY_", "KUBERNETES_"];
    const NAMES: [&str; 3] = [primacy_guard::exec::STATE_VARIABLE, "NOTIFY_SOCKET", "PGDATA"];
    !PREFIXES.iter().any(|prefix| name.starts_with(prefix)) && !NAMES.contains(&name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::ffi::OsStringExt;

    #[test]
    fn drops_variables_that_are_not_utf8() {
        let invalid = || OsString::from_vec(vec![0xff, b'x']);
        let variables = [("A".into(), "1".into()), ("B".into(), invalid()), (invalid(), "2".into())];
        assert!(utf8_only(variables.into_iter()).eq([("A".to_owned(), "1".to_owned())]));
    }

    #[test]
    fn hides_agent_variables_from_postgresql() {
        let names = ["PATH", "LANG", "NOTIFY_SOCKET", "PATRONI_NAME", "PGDATA", "PGHOST", "TZ"];
        let kept: Vec<_> = names.into_iter().filter(|name| is_for_postgres(name)).collect();
        assert_eq!(kept, ["PATH", "LANG", "PGHOST", "TZ"]);
    }
}
