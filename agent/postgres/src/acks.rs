//! Who has to make a commit durable before it is acknowledged: `synchronous_standby_names`, in a file of its own.
//!
//! A new value isn't in force once a session shows it. Every walsender releases waiting commits by the value that it has read
//! last, and whether commits wait at all is told to everybody by the checkpointer. Each of them takes its time.

use crate::config::quoted;
use crate::data::SIGNAL;
use crate::process::wait;
use crate::{Error, Instant, Postgres, Settings, files};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// The file's name, as it is included.
pub(crate) const ACKS: &str = "primacy.acks.conf";

/// What is set in it where commits wait for standbys.
pub(crate) const IN_ACKS: [&str; 2] = ["synchronous_standby_names", "restart_after_crash"];

/// No member may have this name. It is the one that people's alerts look for.
pub const PLACEHOLDER_STANDBY: &str = "__patroni_strict_sync_replica_placeholder__";

/// Between two looks at whether those are still there for whom commits are about to wait.
const GLANCE: Duration = Duration::from_millis(200);

/// Where `synchronous_commit` is such that a commit doesn't wait until others have made it durable.
const OPTED_OUT: &str = "\
SELECT string_agg(place || ': ' || level, E'\\n' ORDER BY place) FROM (
  SELECT 'server' AS place, setting AS level FROM pg_file_settings WHERE name = 'synchronous_commit' AND applied
  UNION ALL
  SELECT concat_ws(' in ', coalesce('role ' || rolname, 'all roles'), 'database ' || datname), split_part(said, '=', 2)
    FROM pg_db_role_setting CROSS JOIN unnest(setconfig) AS said
    LEFT JOIN pg_roles ON pg_roles.oid = setrole LEFT JOIN pg_database ON pg_database.oid = setdatabase
   WHERE said LIKE 'synchronous_commit=%') AS places
 WHERE lower(level) NOT IN ('on', 'true', 'yes', '1', 'remote_apply')";

/// What a commit waits for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SyncStandbys {
    /// Standbys, by their `application_name`.
    pub members: BTreeSet<String>,
    /// So many of them, whichever they are. More than there are: nothing is acknowledged.
    pub needed: usize,
}

/// The ways to tell PostgreSQL of the same [`SyncStandbys`]. A walsender shows nothing of what it goes by but its priority, and that is another
/// one in [`Form::Shifted`] than in the other two: who shows first the one and then the other has read both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// `ANY 1 (b,c)`: all have priority 1.
    Any,
    /// `b`, or `2 (b,c)`, where all of them are needed: priorities from 1 on, and each shows as `sync`.
    Each,
    /// `FIRST 1 (nobody,b,c)`, on the way to one of the others: priorities from 2 on.
    Shifted,
}

impl SyncStandbys {
    /// Nothing is acknowledged.
    pub fn block_all() -> SyncStandbys {
        SyncStandbys { members: BTreeSet::new(), needed: 1 }
    }

    /// How it is written in the end; `chosen` as in [`Settings::chosen`].
    fn form(&self, chosen: bool) -> Form {
        if chosen && self.members.len() == self.needed { Form::Each } else { Form::Any }
    }

    /// What PostgreSQL is told.
    fn text(&self, form: Form) -> String {
        let first =
            (form == Form::Shifted || self.members.len() < self.needed).then_some(PLACEHOLDER_STANDBY);
        let names = first.into_iter().chain(self.members.iter().map(String::as_str));
        let names = names.map(standby_name).collect::<Vec<_>>().join(",");
        match (self.needed, form) {
            (0, _) => String::new(),
            (1, Form::Each) => names,
            (needed, Form::Each) => format!("{needed} ({names})"),
            (needed, Form::Any) => format!("ANY {needed} ({names})"),
            (needed, Form::Shifted) => format!("FIRST {needed} ({names})"),
        }
    }

    /// The priority that a standby has then; 0 if it doesn't count.
    fn priority(&self, name: &str, form: Form) -> usize {
        let place = self.members.iter().position(|member| member.eq_ignore_ascii_case(name));
        place.map_or(0, |place| match form {
            Form::Any => 1,
            Form::Each => place + 1,
            Form::Shifted => place + 2,
        })
    }

    /// What a text of ours means; none if it is another's.
    pub(crate) fn read(text: &str) -> Option<SyncStandbys> {
        if text.is_empty() {
            return Some(SyncStandbys::default());
        }
        let (head, names) =
            text.strip_suffix(')').and_then(|text| text.split_once(" (")).unwrap_or(("1", text));
        let members = names.split(',').map(|name| name.trim_matches('"'));
        let members =
            members.filter(|name| ![PLACEHOLDER_STANDBY, "*"].contains(name)).map(str::to_owned).collect();
        let acks = SyncStandbys { members, needed: head.rsplit(' ').next()?.parse().ok()? };
        let forms = [Form::Any, Form::Shifted, acks.form(true)];
        forms.into_iter().any(|form| acks.text(form) == text).then_some(acks)
    }
}

/// In quotes where PostgreSQL would take it for something else.
fn standby_name(name: &str) -> String {
    let is_word = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        && !name.starts_with(|c: char| c.is_ascii_digit());
    let is_keyword = ["any", "first"].iter().any(|keyword| name.eq_ignore_ascii_case(keyword));
    if is_word && !is_keyword { name.to_owned() } else { format!("\"{name}\"") }
}

impl Postgres {
    /// Lets commits wait for this; returns once nobody goes by anything else any more.
    ///
    /// # Errors
    /// If it isn't proved by the deadline: then some may go by the one, and some by the other. So it is if two standbys have
    /// one name, and if one goes meanwhile without which there are too few.
    pub async fn set_sync_standbys(&self, acks: &SyncStandbys, by: Instant) -> Result<(), Error> {
        if *acks != SyncStandbys::block_all() {
            self.let_in(true).await?;
        } else if SyncStandbys::read(&self.required(by).await?).as_ref() == Some(acks) {
            // Whoever promoted it may have died before it could end the sessions of a standby's clients.
            self.let_in(false).await?;
            self.end_clients(by).await?;
        } else {
            self.let_in(false).await?;
        }
        tokio::select! {
            done = self.prove(acks, by) => done,
            () = self.too_few(acks, by) => Err(Error::Unfit("a standby that commits would wait for is gone".to_owned())),
        }
    }

    /// Ends when fewer standbys are there than are needed, though there were enough: commits would wait for as long as the
    /// proof takes.
    async fn too_few(&self, acks: &SyncStandbys, by: Instant) {
        let mut were = false;
        loop {
            if let Ok(standing) = self.probe(self.step_deadline(by)).await {
                let counted = |name: &&String| acks.members.contains(*name);
                let enough = standing.followers.keys().filter(counted).count() >= acks.needed;
                if were && !enough {
                    return;
                }
                were |= enough;
            }
            tokio::time::sleep(GLANCE).await;
        }
    }

    async fn prove(&self, acks: &SyncStandbys, by: Instant) -> Result<(), Error> {
        let said = self.required(by).await?;
        // No other form is written before everybody knows that commits wait.
        let before = SyncStandbys::read(&said).filter(|before| before.text(Form::Shifted) != said);
        let waited = before.is_some() && requires_sync_standbys(&self.setup().data_dir);
        // Whoever counts now and didn't, or the other way round, shows by its priority what it goes by.
        let shows = before.is_some_and(|before| before.members.is_disjoint(&acks.members));
        if acks.needed > 0 && !(waited && shows) {
            self.put_in_force(acks, Form::Shifted, by).await?;
            if !waited {
                // The checkpointer reads the settings before it begins.
                self.checkpoint(by).await?;
            }
        }
        self.put_in_force(acks, acks.form(self.setup().chosen), by).await?;
        if acks.needed == 0 && self.setup().ends_synchronous {
            self.setup().leave_acks().await?;
            self.reload()?;
        }
        Ok(())
    }

    /// Puts the mode in force in a server that an earlier agent has left running, perhaps in another one. What a primary that
    /// still waits for others waits for stays as it is.
    ///
    /// # Errors
    /// If it can't be asked by the deadline, or a file not be written.
    pub async fn adopt_sync_mode(&self, by: Instant) -> Result<(), Error> {
        let recovers = self.written_timeline(by).await?.is_none();
        let said = self.required(by).await?;
        let nobody = SyncStandbys::read(&said) == Some(SyncStandbys::block_all());
        self.let_in(recovers || !self.setup().synchronous || !nobody).await?;
        if !self.setup().synchronous {
            self.setup().write_acks("", "").await?;
        } else if recovers && !said.starts_with("ANY ") {
            self.setup().write_acks(&SyncStandbys::block_all().text(Form::Shifted), "").await?;
        }
        self.reload()
    }

    /// The roles and databases whose sessions don't wait for standbys, unless they say so themselves: `role bob in database app:
    /// off`.
    ///
    /// # Errors
    /// If it can't be asked by the deadline.
    pub async fn async_commit_overrides(&self, by: Instant) -> Result<Vec<String>, Error> {
        let row = self.row("ask whose commits wait", OPTED_OUT, by).await?;
        let places = row.into_iter().next().flatten().unwrap_or_default();
        Ok(places.lines().map(str::to_owned).collect())
    }

    async fn required(&self, by: Instant) -> Result<String, Error> {
        self.setting("synchronous_standby_names", self.step_deadline(by)).await
    }

    async fn put_in_force(&self, acks: &SyncStandbys, form: Form, by: Instant) -> Result<(), Error> {
        let by = self.step_deadline(by);
        // Where it would win over the file.
        self.clean_auto_conf().await?;
        // After a crash PostgreSQL would let clients in by itself, and show them commits that still wait.
        self.setup().write_acks(&acks.text(form), "restart_after_crash = off\n").await?;
        self.reload_and_wait(by).await?;
        while !self.is_in_force(acks, form, by).await? {
            wait(by, "let commits wait for others").await?;
        }
        Ok(())
    }

    async fn is_in_force(&self, acks: &SyncStandbys, form: Form, by: Instant) -> Result<bool, Error> {
        let question = "SELECT current_setting('synchronous_standby_names'), \
                        (SELECT string_agg(sync_priority || '=' || application_name, E'\\n') \
                         FROM pg_stat_get_wal_senders() JOIN pg_stat_get_activity(NULL) USING (pid))";
        let sql_by = if acks.needed == 0 { self.brief_deadline(by) } else { by };
        match self.row("ask what commits wait for", question, sql_by).await {
            Ok(row) => {
                let column = |at: usize| row.get(at).and_then(Option::as_deref).unwrap_or_default();
                Ok(column(0) == acks.text(form) && goes_by(acks, form, column(1)))
            }
            // No guarantee depends on when the WAL senders read an empty list.
            Err(_) if acks.needed == 0 => Ok(self.required(by).await?.is_empty()),
            Err(error) => Err(error),
        }
    }
}

/// Whether every walsender has read it: each line has the priority it has given to its standby, and that one's name.
fn goes_by(acks: &SyncStandbys, form: Form, standbys: &str) -> bool {
    let mut counted = BTreeSet::new();
    standbys.lines().all(|line| {
        let Some((priority, name)) = line.split_once('=') else { return false };
        let wanted = acks.priority(name, form);
        // Two of one name would count as two.
        let once = wanted == 0 || counted.insert(name.to_ascii_lowercase());
        once && priority.parse() == Ok(wanted)
    })
}

/// Whether commits of a primary with these data wait for others, by the word of an earlier agent. The others may still count on that,
/// and lead without it, until the rule says otherwise. So it is where that can't be read.
pub fn requires_sync_standbys(data_dir: &Path) -> bool {
    let Ok(said) = files::read(&data_dir.join(ACKS)) else { return true };
    let said = said.unwrap_or_default();
    let names = said.lines().find_map(|line| line.strip_prefix("synchronous_standby_names = "));
    names.is_some_and(|names| names != "''") && !data_dir.join(SIGNAL).exists()
}

impl Settings {
    /// The synchronous standbys that the agent's file names.
    pub(crate) fn written_acks(&self) -> Result<Option<SyncStandbys>, Error> {
        let text = files::read(&self.data_dir.join(ACKS))?.unwrap_or_default();
        let names = text.lines().find_map(|line| line.strip_prefix("synchronous_standby_names = '"));
        Ok(names.and_then(|names| SyncStandbys::read(&names.strip_suffix('\'')?.replace("''", "'"))))
    }

    /// For the next start: where commits wait for others, nothing is acknowledged before somebody says for whom.
    pub(crate) async fn write_first_acks(&self) -> Result<(), Error> {
        let acks = if self.synchronous { SyncStandbys::block_all() } else { SyncStandbys::default() };
        self.write_acks(&acks.text(Form::Any), "").await
    }

    async fn write_acks(&self, text: &str, more: &str) -> Result<(), Error> {
        if !self.synchronous {
            return self.leave_acks().await;
        }
        let lines = format!("synchronous_standby_names = {}\n{more}", quoted(text));
        files::write(self.data_dir.join(ACKS), lines.into_bytes()).await
    }

    async fn leave_acks(&self) -> Result<(), Error> {
        let line = "# Commits wait for nobody, unless you say so elsewhere.\n";
        files::write(self.data_dir.join(ACKS), line.into()).await
    }
}

#[cfg(test)]
mod tests {
    use super::{Form, PLACEHOLDER_STANDBY, SyncStandbys, goes_by};

    fn acks(needed: usize, members: &[&str]) -> SyncStandbys {
        SyncStandbys { members: members.iter().map(|name| (*name).to_owned()).collect(), needed }
    }

    #[test]
    fn what_is_written_is_read() {
        for (acks, chosen, text) in [
            (acks(0, &[]), true, ""),
            (acks(1, &["b", "pg-1"]), false, r#"ANY 1 (b,"pg-1")"#),
            (acks(1, &["b"]), false, "ANY 1 (b)"),
            (acks(1, &["pg-1"]), true, r#""pg-1""#),
            (acks(3, &["1", "Any", "c"]), true, r#"3 ("1","Any",c)"#),
            (acks(1, &["b", "c"]), true, "ANY 1 (b,c)"),
            (acks(2, &["b"]), true, &format!("ANY 2 ({PLACEHOLDER_STANDBY},b)")),
            (SyncStandbys::block_all(), true, &format!("ANY 1 ({PLACEHOLDER_STANDBY})")),
        ] {
            assert_eq!(acks.text(acks.form(chosen)), text);
            assert_eq!(SyncStandbys::read(&acks.text(Form::Shifted)).as_ref(), Some(&acks));
            assert_eq!(SyncStandbys::read(text), Some(acks));
        }
        for others in ["*", r#""*""#, "b,c", "FIRST 1 (b,c)", "ANY 1 (*)"] {
            assert_eq!(SyncStandbys::read(others), None, "{others}");
        }
    }

    #[test]
    fn every_walsender_must_have_read_it() {
        let both = acks(1, &["b", "c"]);
        assert!(goes_by(&both, Form::Any, "1=b\n1=C\n0=pg_basebackup"));
        assert!(goes_by(&both, Form::Shifted, "2=b\n3=c"));
        assert!(!goes_by(&both, Form::Any, "1=b\n0=c"));
        assert!(!goes_by(&both, Form::Any, "1=b\n1=d"));
        assert!(!goes_by(&both, Form::Any, "1=b\n1=b"), "two of one name");
        assert!(goes_by(&SyncStandbys::default(), Form::Any, "0=b"));
    }
}
