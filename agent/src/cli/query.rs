//! `primacy query`: psql, connected to the right member.

use super::{Code, Failure, QueryArgs, dsn, find, settings};
use primacy_postgres::conninfo;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// Returns only if there is no psql.
pub(super) async fn run(args: &QueryArgs) -> Result<(), Failure> {
    let settings = settings(&args.to.cluster)?;
    let dsn = dsn::dsn(&find(&settings).await?, args.to.member.as_deref(), args.to.role)?;
    let superuser = settings.postgres.superuser;
    let dsn = format!("{dsn} {}", conninfo(&superuser.connection));
    // Where no server is installed there may be a psql all the same.
    let beside = settings.postgres.bin_dir.map(|dir| dir.join("psql")).filter(|path| path.is_file());
    let mut psql = Command::new(beside.unwrap_or_else(|| "psql".into()));
    let user = args.username.as_ref().unwrap_or(&superuser.username);
    psql.args(["-X", "-d", &dsn, "-U", user]).env("PGDATABASE", &args.dbname);
    if let (None, Some(password)) = (&args.username, superuser.password) {
        psql.env("PGPASSWORD", password);
    }
    psql.args(args.command.iter().flat_map(|command| ["-c", command]));
    psql.args(args.file.iter().flat_map(|file| ["-f".as_ref(), file.as_os_str()])).args(&args.psql);
    Err(Failure(Code::NotDone, format!("could not run psql: {}", psql.exec())))
}
