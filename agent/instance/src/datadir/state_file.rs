//! The agent's state file, which describes a data directory and is stored inside it.
//!
//! A file of the same format in the run directory holds the highest epoch seen, which must survive the loss
//! of the data directory.

use primacy_core::DataDirId;
use primacy_core::instance::PersistentState;
use primacy_member::settings::STORE;
use primacy_os::{files, format};
use primacy_postgres::{is_unidentified_backup, layout, names};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// The name of the state file, in both the data directory and the run directory.
pub const FILE_NAME: &str = names::IDENTITY;

/// Loads the state. During a rewind it comes from the rewind marker, because `pg_rewind` may already have
/// replaced the state file with that of its source.
///
/// # Errors
/// If a file exists but cannot be read. Continuing with an empty state would forget the highest epoch.
pub fn load(data_dir: &Path, run_dir: &Path) -> io::Result<PersistentState> {
    load_with(data_dir, run_dir, read_own)
}

/// Like [`load`], but keeps the ID in a restored backup, for commands that make it the start of a cluster.
///
/// # Errors
/// As [`load`].
pub(crate) fn load_as_stored(data_dir: &Path, run_dir: &Path) -> io::Result<PersistentState> {
    load_with(data_dir, run_dir, read)
}

fn load_with(
    data_dir: &Path,
    run_dir: &Path,
    read_inside: fn(&Path) -> io::Result<Option<PersistentState>>,
) -> io::Result<PersistentState> {
    let in_run_dir = read(run_dir)?.unwrap_or_default();
    let mut state = match read_file(&rewind_marker(data_dir))? {
        // The state file is written last in a rewind, just before the marker is removed. If it carries the
        // marker's data directory ID, the rewind is complete.
        Some(marked) => {
            read(data_dir).ok().flatten().filter(|inside| inside.copy == marked.copy).unwrap_or(marked)
        }
        None => read_inside(data_dir)?.unwrap_or_default(),
    };
    state.highest = state.highest.max(in_run_dir.highest);
    Ok(state)
}

/// Writes the state file in `dir` durably.
///
/// # Errors
/// If the write fails; the previous file may then remain.
pub async fn store(dir: &Path, state: &PersistentState) -> io::Result<()> {
    files::persist(dir.join(FILE_NAME), format::encode(state)?).await.map_err(io::Error::other)
}

/// Whether the state identifies a data directory. A directory without such a state may belong to another
/// application, so the agent writes nothing into it.
pub fn is_initialized(state: &PersistentState) -> bool {
    state.copy != DataDirId(0) || !state.lineage.is_empty()
}

/// The content of [`FILE_NAME`], for the PostgreSQL adapter to write.
///
/// # Errors
/// If it cannot be serialized.
pub fn identity(state: &PersistentState) -> serde_json::Result<serde_json::Value> {
    serde_json::to_value(format::versioned(state))
}

fn write(path: &Path, state: &PersistentState) -> io::Result<()> {
    files::replace(path, &format::encode(state)?).map_err(io::Error::other)
}

/// The path of the marker for a rewind in progress. It is beside the data directory, because `pg_rewind`
/// would overwrite a file inside.
pub fn rewind_marker(data_dir: &Path) -> PathBuf {
    layout::side_path(data_dir, names::REWIND_MARKER_SUFFIX)
}

/// Durably records that a rewind begins, together with the state that the data directory will have
/// afterwards.
///
/// # Errors
/// If the marker cannot be written.
pub(crate) fn begin_rewind(data_dir: &Path, state: &PersistentState) -> io::Result<()> {
    write(&rewind_marker(data_dir), state)
}

/// Removes the rewind marker, once the data directory is consistent or has been moved away.
///
/// # Errors
/// If the marker may still exist.
pub(crate) fn end_rewind(data_dir: &Path) -> io::Result<()> {
    let marker = rewind_marker(data_dir);
    match std::fs::remove_file(&marker) {
        Ok(()) => files::sync_parent(&marker).map_err(io::Error::other),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Reads the state file in `dir`, if there is one.
///
/// # Errors
/// If the file exists but cannot be read.
pub fn read(dir: &Path) -> io::Result<Option<PersistentState>> {
    read_file(&dir.join(FILE_NAME))
}

/// Reads the state file of a data directory. In a restored backup the ID is that of its source, and is reported as 0.
///
/// # Errors
/// If the file exists but cannot be read.
pub(crate) fn read_own(data_dir: &Path) -> io::Result<Option<PersistentState>> {
    let inherited = is_unidentified_backup(data_dir);
    Ok(read(data_dir)?
        .map(|state| if inherited { PersistentState { copy: DataDirId(0), ..state } } else { state }))
}

fn read_file(path: &Path) -> io::Result<Option<PersistentState>> {
    match std::fs::read(path) {
        Ok(text) => format::decode(&text).map(Some).map_err(|error| {
            let file = path.display();
            let why = match format::check(&text) {
                Ok(()) => format!("{file} is corrupt: {error}. {}", remedy(path)),
                Err(newer) => format!("{file}: {newer}"),
            };
            io::Error::new(ErrorKind::InvalidData, why)
        }),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(error) => {
            Err(io::Error::new(error.kind(), format!("could not read {}: {error}", path.display())))
        }
    }
}

/// The instructions for an operator whose state file or rewind marker is corrupt.
fn remedy(path: &Path) -> String {
    let file = path.display();
    if path.file_name().is_some_and(|name| name == FILE_NAME) {
        let dir = path.parent().unwrap_or(path).display();
        if path.with_file_name("PG_VERSION").exists() {
            return format!(
                "Restore {file} from a backup of this data directory. Alternatively, if another member has all the \
                 data, stop the agent, move {dir} away and start the agent to re-clone"
            );
        }
        return format!(
            "If the data directory is intact, remove {file}; the highest epoch is then read from the data directory \
             and from {STORE}"
        );
    }
    let data = match path.ancestors().nth(3).filter(|dir| path.starts_with(layout::work_dir(dir))) {
        Some(data_dir) => data_dir.join("*"),
        None => path.with_extension(""),
    };
    format!(
        "This file marks an interrupted rewind. Stop the agent, move {} and {file} away and start the agent to \
         re-clone",
        data.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::{Epoch, Nonce};

    #[test]
    fn highest_epoch_alone_identifies_no_data_directory() {
        assert!(!is_initialized(&PersistentState { highest: Epoch(7), ..PersistentState::default() }));
        assert!(is_initialized(&PersistentState { copy: DataDirId(1), ..PersistentState::default() }));
        assert!(
            is_initialized(&PersistentState {
                lineage: vec![(Epoch(1), Nonce(0))],
                ..PersistentState::default()
            }),
            "a promotion"
        );
    }

    #[tokio::test(flavor = "current_thread")]
    async fn the_highest_epoch_outlives_the_data_directory() {
        let dir = std::env::temp_dir().join(format!("primacy-saved-{}", std::process::id()));
        let data = dir.join("data");
        let run = dir.join("run");
        std::fs::create_dir_all(&run).expect("a folder");
        assert_eq!(load(&data, &run).expect("nothing yet"), PersistentState::default());
        let older = PersistentState { highest: Epoch(7), ..PersistentState::default() };
        store(&run, &older).await.expect("stored");
        assert_eq!(load(&data, &run).expect("the highest"), older);
        std::fs::create_dir_all(&data).expect("a folder");
        let lineage = vec![(Epoch(1), Nonce(5))];
        let highest = Epoch(1);
        let led = Epoch(1);
        let sealed = Epoch(1);
        let copy = PersistentState {
            copy: DataDirId(1),
            lineage,
            highest,
            led,
            sealed,
            ..PersistentState::default()
        };
        store(&data, &copy).await.expect("stored");
        let complete = PersistentState { highest: Epoch(7), ..copy };
        assert_eq!(load(&data, &run).expect("both"), complete);
        let rewinding = PersistentState { copy: DataDirId(2), rewinding: true, ..complete.clone() };
        begin_rewind(&data, &rewinding).expect("marked");
        assert_eq!(load(&data, &run).expect("the marker"), rewinding, "the marker overrides the state file");
        let rewound = PersistentState { rewinding: false, ..rewinding };
        store(&data, &rewound).await.expect("stored");
        assert_eq!(
            load(&data, &run).expect("the new state file"),
            rewound,
            "the agent was killed after the rewind, before it removed the marker"
        );
        store(&data, &complete).await.expect("stored");
        end_rewind(&data).expect("removed");
        end_rewind(&data).expect("idempotent");
        assert_eq!(load(&data, &run).expect("both"), complete);
        std::fs::write(data.join(FILE_NAME), "{").expect("garbage");
        let error = load(&data, &run).expect_err("garbage").to_string();
        assert!(error.contains("primacy.json is corrupt"), "{error}");
        std::fs::write(data.join("PG_VERSION"), "15").expect("a version file");
        for (file, remedy) in [
            (data.join(FILE_NAME), format!("move {} away", data.display())),
            (run.join(FILE_NAME), format!("remove {}", run.join(FILE_NAME).display())),
            (rewind_marker(&data), format!("move {} and {}.mending away", data.display(), data.display())),
        ] {
            let _ = std::fs::remove_file(data.join(FILE_NAME));
            std::fs::write(&file, "{").expect("garbage");
            let error = load(&data, &run).expect_err("garbage").to_string();
            assert!(error.contains(&remedy), "{error}");
            std::fs::remove_file(&file).expect("removed");
        }
        std::fs::remove_dir_all(&dir).expect("removed");
    }
}
