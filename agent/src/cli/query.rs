//! `primacy query`: runs psql against a member.

use super::args::QueryArgs;
use super::cluster::settings;
use super::dsn;
use super::failure::Failure;
use super::terminal::notify;
use primacy_os::{traverse, trusted_path};
use primacy_postgres::conninfo;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Replaces this process with psql, so it returns only on failure.
pub(super) async fn run(args: &QueryArgs) -> Result<(), Failure> {
    let settings = settings(&args.to.cluster)?;
    let dsn = dsn::find(&settings, &args.to).await?;
    let options = settings.postgres.superuser.libpq_options(&settings.postgres.run_dir());
    let superuser = settings.postgres.superuser;
    let dsn = format!("{dsn} {}", conninfo(&options));
    // On a host without the server's programs, psql may still be on the `PATH`.
    let beside = settings.postgres.bin_dir.map(|dir| dir.join("psql")).filter(|path| path.is_file());
    let mut psql = psql(beside, &options, args.file.as_deref());
    let user = args.username.as_ref().unwrap_or(&superuser.username);
    psql.args(["-X", "-d", &dsn, "-U", user]).env("PGDATABASE", &args.dbname);
    if let (None, Some(password)) = (&args.username, superuser.password) {
        psql.env("PGPASSWORD", password);
    }
    psql.args(args.command.iter().flat_map(|command| ["-c", command]));
    psql.args(args.file.iter().flat_map(|file| ["-f".as_ref(), file.as_os_str()])).args(&args.psql);
    Err(Failure::not_done(format!("could not run psql: {}", psql.exec())))
}

/// Chooses the program and its user. It keeps the privileges of root unless that would let another user run code.
fn psql(beside: Option<PathBuf>, options: &[(&str, String)], script: Option<&Path>) -> Command {
    let preferred = beside.unwrap_or_else(|| "psql".into());
    if !rustix::process::geteuid().is_root() {
        return primacy_os::command(preferred);
    }
    let trusted = trusted_path(&preferred).or_else(|| trusted_path(Path::new("psql")));
    // A key of the form ENGINE:NAME makes libpq load a library.
    let names_engine = options.iter().any(|(name, value)| *name == "sslkey" && value.contains(':'));
    let reason = match trusted {
        None => "another user can replace psql",
        Some(_) if names_engine => "sslkey names an engine",
        Some(_) if script.is_some_and(belongs_to_other_user) => "another user can change the file",
        Some(program) => return primacy_os::system_command(program),
    };
    notify(&format!("note: psql runs as the agent's user, because {reason}"));
    primacy_os::command(preferred)
}

/// Whether a part of the path belongs neither to root nor to the user who has run `sudo`. A script can run shell commands.
fn belongs_to_other_user(script: &Path) -> bool {
    let operator = std::env::var("SUDO_UID").ok().and_then(|uid| uid.parse().ok()).unwrap_or(0);
    let entries = std::path::absolute(script).map(|path| traverse(&path)).unwrap_or_default();
    script != Path::new("-") && entries.iter().any(|entry| ![0, operator].contains(&entry.uid()))
}
