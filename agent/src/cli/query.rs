//! `primacy query`: runs psql against a member.

use super::args::QueryArgs;
use super::cluster::settings;
use super::dsn;
use super::failure::Failure;
use primacy_postgres::conninfo;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// Replaces this process with psql, so it returns only on failure.
pub async fn run(args: &QueryArgs) -> Result<(), Failure> {
    let settings = settings(&args.to.cluster)?;
    let dsn = dsn::find(&settings, &args.to).await?;
    let options = settings.postgres.superuser.libpq_options(&settings.postgres.run_dir());
    let superuser = settings.postgres.superuser;
    let dsn = format!("{dsn} {}", conninfo(&options));
    // On a host without the server's programs, psql may still be on the `PATH`.
    let beside = settings.postgres.bin_dir.map(|dir| dir.join("psql")).filter(|path| path.is_file());
    let mut psql = Command::new(beside.unwrap_or_else(|| "psql".into()));
    let user = args.username.as_ref().unwrap_or(&superuser.username);
    psql.args(["-X", "-d", &dsn, "-U", user]).env("PGDATABASE", &args.dbname);
    if let (None, Some(password)) = (&args.username, superuser.password) {
        psql.env("PGPASSWORD", password);
    }
    psql.args(args.command.iter().flat_map(|command| ["-c", command]));
    psql.args(args.file.iter().flat_map(|file| ["-f".as_ref(), file.as_os_str()])).args(&args.psql);
    Err(Failure::not_done(format!("could not run psql: {}", psql.exec())))
}
