//! Checks the programs that `postgresql.bin_name` names.

use primacy_postgres::programs::is_named;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

/// The length to which the kernel cuts the name of a process.
const PROCESS_NAME_MAX: usize = 15;

/// Returns the usable ones of `names`, and a message about each of the others.
pub fn usable(bin_dir: &Path, names: &BTreeMap<String, String>) -> (BTreeMap<String, String>, Vec<String>) {
    let mut usable = BTreeMap::new();
    let mut problems = Vec::new();
    for (program, name) in names {
        match check(&bin_dir.join(name), program) {
            Ok(()) => drop(usable.insert(program.clone(), name.clone())),
            Err(why) => {
                problems.push(format!("postgresql.bin_name.{program}: {why}; {program} is run instead"))
            }
        }
    }
    (usable, problems)
}

/// Fencing and the cleanup after a crash find processes by the name of their executable, so that name must be
/// recognizable. A script is assumed to start the standard program.
fn check(path: &Path, program: &str) -> Result<(), String> {
    let unusable = |error| format!("cannot read {}: {error}", path.display());
    let mut start = [0; 2];
    File::open(path).and_then(|mut file| file.read_exact(&mut start)).map_err(unusable)?;
    rustix::fs::access(path, rustix::fs::Access::EXEC_OK)
        .map_err(|_| format!("{} is not executable", path.display()))?;
    let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let process: String = name(path).chars().take(PROCESS_NAME_MAX).collect();
    let is_recognized = is_named(&name(&path.canonicalize().map_err(unusable)?), program)
        && (program != "postgres" || is_named(&process, program));
    if start == *b"#!" || is_recognized {
        return Ok(());
    }
    Err(format!(
        "the processes of {} would not be recognized; its name may only add a prefix or a version to {program}",
        path.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::{PermissionsExt, symlink};

    #[test]
    fn a_server_that_fencing_would_miss_is_not_used() {
        let dir = tempfile::tempdir().expect("a directory");
        for (name, content) in [("edb-postgres", "\x7fELF"), ("server", "\x7fELF"), ("wrapper", "#!/bin/sh")]
        {
            std::fs::write(dir.path().join(name), content).expect("a file");
            std::fs::set_permissions(dir.path().join(name), PermissionsExt::from_mode(0o755))
                .expect("a mode");
        }
        symlink("server", dir.path().join("my-postgres")).expect("a link");
        for (name, is_usable) in [
            ("edb-postgres", true),
            ("wrapper", true),
            ("server", false),
            ("my-postgres", false),
            ("gone", false),
        ] {
            let (usable, problems) = usable(dir.path(), &[("postgres".to_owned(), name.to_owned())].into());
            assert_eq!((usable.len() == 1, problems.is_empty()), (is_usable, is_usable), "{name}");
        }
    }
}
