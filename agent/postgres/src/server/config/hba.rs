//! Maintains `pg_hba.conf`.
//!
//! The agent generates lines for its own socket connection and for the addresses of the other members. Between them
//! are the configured lines or, if none are configured, the lines that the file already had.

use crate::error::Error;
use crate::handle::Postgres;
use crate::server::config::hba_file as file;
use crate::server::config::hba_file::{CLOSED, GENERATED, Line, OPEN, Rules, TRIAL};
use crate::settings::{Settings, User};
use crate::util::files;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

const NAME: &str = "pg_hba.conf";

/// Begins a comment that names, by checksum, configured lines which are not applied. See [`Postgres::parse_hba`].
const OVERRIDDEN: &str =
    "# primacy: these lines override pg_hba in the dynamic configuration until that changes: ";

impl Settings {
    pub(crate) fn hba_path(&self) -> PathBuf {
        self.data_dir.join(NAME)
    }

    /// Whether an earlier agent left clients rejected. Writing other settings must not admit them.
    pub(crate) fn hba_rejects_clients(&self) -> bool {
        let text = files::read_bytes(&self.hba_path()).unwrap_or_default();
        file::split(&text).iter().any(|line| file::is(line, CLOSED))
    }
}

impl Postgres {
    /// Sets the addresses from which other members may replicate and rewind. Until the first call, only this host's
    /// addresses are admitted. Takes effect with the next start or [`Postgres::refresh_hba`].
    pub fn set_member_addresses(&self, addresses: BTreeSet<IpAddr>) {
        self.state().members = Some(addresses);
    }

    /// Brings the generated lines of a running server up to date, without SQL. Returns false if no server of this agent
    /// is running.
    ///
    /// # Errors
    /// If the file cannot be written or the server cannot be signaled.
    pub async fn refresh_hba(&self) -> Result<bool, Error> {
        let _exclusive = self.reconfigure_lock.lock().await;
        if self.postmaster_pid().is_none() || self.identity().is_none() {
            return Ok(false);
        }
        if self.edit_hba(|_| ()).await? {
            self.reload()?;
        }
        Ok(true)
    }

    /// Admits or rejects clients from the next reload on. Existing sessions stay.
    pub(crate) async fn allow_clients(&self, open: bool) -> Result<(), Error> {
        self.state().clients_rejected = !open;
        self.edit_hba(|_| ()).await.map(drop)
    }

    /// Writes the configured lines; without any, the user's own lines apply.
    pub(crate) async fn write_hba(&self, lines: &[String]) -> Result<(), Error> {
        let lines = lines.to_vec();
        self.edit_hba(move |rules| configure(rules, &lines)).await.map(drop)
    }

    /// Whether the file has these configured lines.
    pub(crate) fn has_hba(&self, lines: &[String]) -> bool {
        self.hba_rules().is_ok_and(|found| {
            let mut wanted = found.clone();
            configure(&mut wanted, lines);
            wanted == found
        })
    }

    /// Discards the lines that configured ones have replaced, so that they cannot restore access later.
    pub(crate) async fn discard_suspended_hba(&self) -> Result<(), Error> {
        let discard = |rules: &mut Rules| {
            if !rules.configured.is_empty() {
                rules.own.clear();
            }
        };
        self.edit_hba(discard).await.map(drop)
    }

    /// Appends lines for a syntax check, where they match no connection. Returns the number of lines before them. The next
    /// write removes them.
    pub(crate) async fn append_trial_hba(&self, lines: &[String]) -> Result<usize, Error> {
        const REJECT: &str = "local all all reject\nhost all all all reject\n\
                              local replication all reject\nhost replication all all reject\n";
        let before = file::split(&self.render_hba(&self.hba_rules()?)).len() + 1 + REJECT.lines().count();
        let (this, trial) = (self.clone(), format!("{TRIAL}\n{REJECT}{}\n", lines.join("\n")));
        let append = move |text: &[u8]| [this.render_hba(&this.parse_hba(text)), trial.into_bytes()].concat();
        files::update(self.setup().hba_path(), append).await.map(|_| before)
    }

    pub(crate) fn hba_rules(&self) -> Result<Rules, Error> {
        Ok(self.parse_hba(&files::read_bytes(&self.setup().hba_path())?))
    }

    /// Changes the rules and regenerates the other lines in one step. Returns whether the file changed.
    pub(crate) async fn edit_hba(
        &self,
        edit: impl FnOnce(&mut Rules) + Send + 'static,
    ) -> Result<bool, Error> {
        let this = self.clone();
        files::update(self.setup().hba_path(), move |text| {
            let mut rules = this.parse_hba(text);
            edit(&mut rules);
            this.render_hba(&rules)
        })
        .await
    }

    /// Parses `pg_hba.conf`, including the older format that did not mark generated lines.
    ///
    /// Agents that wrote that format applied `bootstrap.pg_hba` permanently, in preference to the dynamic
    /// configuration. An upgrade must not change access, so those lines stay until the dynamic ones are
    /// edited.
    fn parse_hba(&self, text: &[u8]) -> Rules {
        let Some(found) = file::parse_unmarked(text) else { return Rules::parse(text) };
        let (wanted, mut bootstrap) = (self.desired_config(), to_lines(&self.options.bootstrap_hba));
        let configured =
            [&wanted, wanted.primary.as_deref().unwrap_or(&wanted)].map(|role| to_lines(&role.pg_hba));
        if configured.contains(&found) {
            return Rules { configured: found, own: bootstrap };
        }
        if !found.is_empty()
            && found == bootstrap
            && !wanted.pg_hba.is_empty()
            && configured[0] == configured[1]
        {
            bootstrap.push(override_comment(&wanted.pg_hba));
            return Rules { configured: Vec::new(), own: bootstrap };
        }
        Rules { configured: Vec::new(), own: found }
    }

    fn render_hba(&self, rules: &Rules) -> Vec<u8> {
        let mut databases = "replication".to_owned();
        if self.state().slots.admit_synchronization {
            databases += &format!(",{}", quoted(&self.options.database));
        }
        let tail = self.member_lines(&databases, &self.setup().replication) + &self.rewind_lines();
        rules.render(&self.hba_head(), &tail)
    }

    /// The lines before the user's. The first matching line decides, and `all` does not match physical replication.
    pub(crate) fn hba_head(&self) -> String {
        let (user, method) = (quoted(&self.setup().superuser.name), self.setup().local_method());
        let agent =
            format!("local all {user} {method}{GENERATED}\nlocal replication {user} {method}{GENERATED}\n");
        let header = if self.rejects_clients() { CLOSED } else { OPEN };
        if header == OPEN && !self.state().lacks_space {
            return format!("{OPEN}\n{agent}");
        }
        // Admit rewind connections even while clients are rejected, because a member may need a rewind before
        // it can become a synchronous standby.
        let rewind = self.rewind_lines();
        format!(
            "{header}\n{agent}{rewind}local all all reject{GENERATED}\nhost all all all reject{GENERATED}\n"
        )
    }

    fn rewind_lines(&self) -> String {
        let databases = BTreeSet::from([self.options.database.as_str(), "postgres", "template1"]);
        let databases: Vec<_> = databases.into_iter().map(quoted).collect();
        self.member_lines(&databases.join(","), &self.setup().rewind)
    }

    /// The `pg_hba.conf` lines that admit `user` from the members' addresses. Their method `md5` uses SCRAM
    /// unless the role's stored secret is an MD5 hash.
    fn member_lines(&self, databases: &str, user: &User) -> String {
        let cidr = |address: &IpAddr| format!("{address}/{}", if address.is_ipv4() { 32 } else { 128 });
        let addresses: Vec<String> = match &self.state().members {
            Some(addresses) => addresses.iter().map(cidr).collect(),
            None => vec!["samehost".to_owned()],
        };
        let requires_tls = |(key, mode): &(&str, String)| {
            *key == "sslmode" && (mode == "require" || mode.starts_with("verify"))
        };
        let kind = if user.connection.iter().any(requires_tls) { "hostssl" } else { "host" };
        let name = quoted(&user.name);
        addresses
            .iter()
            .map(|address| format!("{kind} {databases} {name} {address} md5{GENERATED}\n"))
            .collect()
    }
}

fn configure(rules: &mut Rules, lines: &[String]) {
    if !rules.own.contains(&override_comment(lines)) {
        rules.own.retain(|line| !line.starts_with(OVERRIDDEN.as_bytes()));
        rules.configured = to_lines(lines);
    }
}

fn override_comment(lines: &[String]) -> Line {
    let checksum = postgres_protocol::password::md5(lines.join("\n").as_bytes(), "");
    format!("{OVERRIDDEN}{checksum}").into_bytes()
}

fn to_lines(lines: &[String]) -> Vec<Line> {
    file::split(lines.join("\n").as_bytes())
}

fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}
