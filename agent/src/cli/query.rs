//! `primacy query`: runs psql against a member.

use super::args::QueryArgs;
use super::cluster::settings;
use super::dsn;
use super::failure::Failure;
use crate::host::service_user;
use primacy_postgres::conninfo;
use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;

/// Replaces this process with psql, so it returns only on failure.
pub async fn run(args: &QueryArgs) -> Result<(), Failure> {
    let settings = settings(&args.to.cluster)?;
    let dsn = dsn::find(&settings, &args.to).await?;
    let options = settings.postgres.superuser.libpq_options(&settings.postgres.run_dir());
    let superuser = settings.postgres.superuser;
    let dsn = format!("{dsn} {}", conninfo(&options));
    // On a host without the server's programs, psql may still be on the `PATH`.
    let beside = settings.postgres.bin_dir.map(|dir| dir.join("psql")).filter(|path| path.is_file());
    let program = beside.unwrap_or_else(|| "psql".into());
    // Connection options can make libpq load a library.
    let is_foreign = service_user::has_foreign_configuration();
    let mut psql = if is_foreign {
        primacy_process::command(&program)
    } else {
        primacy_process::system_command(&program)
    };
    let user = args.username.as_ref().unwrap_or(&superuser.username);
    psql.args(["-X", "-d", &dsn, "-U", user]).env("PGDATABASE", &args.dbname);
    if let (None, Some(password)) = (&args.username, superuser.password) {
        psql.env("PGPASSWORD", password);
    }
    psql.args(args.command.iter().flat_map(|command| ["-c", command]));
    if let Some(mut file) = args.file.as_deref() {
        let changes_user = rustix::process::geteuid().is_root()
            && (is_foreign || primacy_process::trusted_path(&program).is_none());
        if changes_user && is_private(file) {
            psql.stdin(
                File::open(file)
                    .map_err(|error| Failure::not_done(format!("{}: {error}", file.display())))?,
            );
            file = Path::new("-");
        }
        psql.arg("-f").arg(file);
    }
    psql.args(&args.psql);
    Err(Failure::not_done(format!("could not run psql: {}", psql.exec())))
}

/// Whether `file` exists, and some user cannot read it.
fn is_private(file: &Path) -> bool {
    let entries = std::path::absolute(file).map(|path| primacy_process::traverse(&path)).unwrap_or_default();
    let is_open = |entry: &std::fs::Metadata| entry.mode() & if entry.is_dir() { 0o001 } else { 0o004 } != 0;
    file.exists() && !entries.iter().all(is_open)
}
