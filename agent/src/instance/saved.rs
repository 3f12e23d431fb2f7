//! What survives a crash of the agent: a file in the data directory that describes this copy of the data.
//!
//! A file of the same form in the run directory keeps the highest epoch seen, also without a data directory.

use primacy_core::DataDirId;
use primacy_core::instance::PersistentState;
use primacy_postgres::{files, format};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// The file's name in both places.
pub const FILE: &str = "primacy.json";

/// Reads what was saved last. A copy that is being mended is described by its marker: what lies inside may be another
/// member's by now, and each copy has a name of its own.
///
/// # Errors
/// If a file is there and can't be read: going on as if nothing had ever been seen would be wrong.
pub fn load(data_dir: &Path, run_dir: &Path) -> io::Result<PersistentState> {
    let outside = read(run_dir)?.unwrap_or_default();
    let mut saved = match read_file(&marker(data_dir))? {
        // Its own description is the last that is written of a copy that was mended, before the marker goes.
        Some(mending) => {
            read(data_dir).ok().flatten().filter(|copy| copy.copy == mending.copy).unwrap_or(mending)
        }
        None => read(data_dir)?.unwrap_or_default(),
    };
    saved.highest = saved.highest.max(outside.highest);
    Ok(saved)
}

/// Makes it durable in one of the places.
///
/// # Errors
/// The old file may still be there then.
pub async fn store(dir: &Path, saved: &PersistentState) -> io::Result<()> {
    files::keep(dir.join(FILE), format::encode(saved)?).await.map_err(io::Error::other)
}

/// Whether this says anything about a copy of the data. One that nobody has described may be somebody else's, and nothing
/// is written into it.
pub fn describes(saved: &PersistentState) -> bool {
    saved.copy != DataDirId(0) || !saved.lineage.is_empty()
}

/// The content of [`FILE`], for the PostgreSQL adapter to write.
///
/// # Errors
/// If it cannot be serialized.
pub fn identity(saved: &PersistentState) -> serde_json::Result<serde_json::Value> {
    serde_json::to_value(format::versioned(saved))
}

fn write(path: &Path, saved: &PersistentState) -> io::Result<()> {
    files::replace(path, &format::encode(saved)?).map_err(io::Error::other)
}

/// What lies beside a data directory that is being mended. Inside, `pg_rewind` would replace it by its source's.
pub fn marker(data_dir: &Path) -> PathBuf {
    let mut name = data_dir.as_os_str().to_owned();
    name.push(".mending");
    PathBuf::from(name)
}

/// Makes durable that the copy is about to be mended, and as what it will come out.
///
/// # Errors
/// Nothing is marked then.
pub fn begin_mending(data_dir: &Path, saved: &PersistentState) -> io::Result<()> {
    write(&marker(data_dir), saved)
}

/// The copy is whole, or isn't there any more.
///
/// # Errors
/// It may be marked still.
pub fn forget_mending(data_dir: &Path) -> io::Result<()> {
    let marker = marker(data_dir);
    match std::fs::remove_file(&marker) {
        Ok(()) => files::sync_parent(&marker).map_err(io::Error::other),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// What is saved in one of the places, if anything.
///
/// # Errors
/// If it is there and can't be read.
pub fn read(dir: &Path) -> io::Result<Option<PersistentState>> {
    read_file(&dir.join(FILE))
}

fn read_file(path: &Path) -> io::Result<Option<PersistentState>> {
    match std::fs::read(path) {
        Ok(text) => format::decode(&text).map(Some).map_err(|error| {
            let shown = path.display();
            let why = match format::check(&text) {
                Ok(()) => format!("{shown} makes no sense: {error}. {}", remedy(path)),
                Err(newer) => format!("{shown}: {newer}"),
            };
            io::Error::new(ErrorKind::InvalidData, why)
        }),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(error) => Err(io::Error::new(error.kind(), format!("read {}: {error}", path.display()))),
    }
}

/// What to do about a file that makes no sense.
fn remedy(path: &Path) -> String {
    let shown = path.display();
    if path.file_name().is_some_and(|name| name == FILE) {
        let folder = path.parent().unwrap_or(path).display();
        if path.with_file_name("PG_VERSION").exists() {
            return format!(
                "Put {shown} back from a backup of this copy of the data; or, if another member has all that matters, \
                 stop the agent, move {folder} away and start it: it makes a new copy"
            );
        }
        return format!(
            "If the copy of the data is in order, remove {shown}: the highest epoch is read from the copy and from the \
             store then"
        );
    }
    format!(
        "It says that the copy beside it is half rewound: stop the agent, move {} and {shown} away and start it: it \
         makes a new copy",
        path.with_extension("").display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_core::{Epoch, Nonce};

    #[test]
    fn nothing_is_said_of_a_copy_that_may_be_somebody_elses() {
        assert!(!describes(&PersistentState { highest: Epoch(7), ..PersistentState::default() }));
        assert!(describes(&PersistentState { copy: DataDirId(1), ..PersistentState::default() }));
        assert!(
            describes(&PersistentState { lineage: vec![(Epoch(1), Nonce(0))], ..PersistentState::default() }),
            "a promotion"
        );
    }

    #[tokio::test(flavor = "current_thread")]
    async fn the_highest_epoch_outlives_the_data_directory() {
        let dir = std::env::temp_dir().join(format!("primacy-saved-{}", std::process::id()));
        let (data, run) = (dir.join("data"), dir.join("run"));
        std::fs::create_dir_all(&run).expect("a folder");
        assert_eq!(load(&data, &run).expect("nothing yet"), PersistentState::default());
        let older = PersistentState { highest: Epoch(7), ..PersistentState::default() };
        store(&run, &older).await.expect("stored");
        assert_eq!(load(&data, &run).expect("the highest"), older);
        std::fs::create_dir_all(&data).expect("a folder");
        let lineage = vec![(Epoch(1), Nonce(5))];
        let (highest, led, pledged) = (Epoch(1), Epoch(1), Epoch(1));
        let copy = PersistentState {
            copy: DataDirId(1),
            lineage,
            highest,
            led,
            pledged,
            ..PersistentState::default()
        };
        store(&data, &copy).await.expect("stored");
        let whole = PersistentState { highest: Epoch(7), ..copy };
        assert_eq!(load(&data, &run).expect("both"), whole);
        let mending = PersistentState { copy: DataDirId(2), mending: true, ..whole.clone() };
        begin_mending(&data, &mending).expect("marked");
        assert_eq!(load(&data, &run).expect("the marker"), mending, "whatever lies inside");
        let mended = PersistentState { mending: false, ..mending };
        store(&data, &mended).await.expect("stored");
        assert_eq!(
            load(&data, &run).expect("its own"),
            mended,
            "whoever mended it was killed before the marker went"
        );
        store(&data, &whole).await.expect("stored");
        forget_mending(&data).expect("whole again");
        forget_mending(&data).expect("and again");
        assert_eq!(load(&data, &run).expect("both"), whole);
        std::fs::write(data.join(FILE), "{").expect("garbage");
        let error = load(&data, &run).expect_err("garbage").to_string();
        assert!(error.contains("primacy.json makes no sense"), "{error}");
        std::fs::write(data.join("PG_VERSION"), "15").expect("as PostgreSQL has it");
        for (file, remedy) in [
            (data.join(FILE), format!("move {} away", data.display())),
            (run.join(FILE), format!("remove {}", run.join(FILE).display())),
            (marker(&data), format!("move {} and {}.mending away", data.display(), data.display())),
        ] {
            let _ = std::fs::remove_file(data.join(FILE));
            std::fs::write(&file, "{").expect("garbage");
            let error = load(&data, &run).expect_err("garbage").to_string();
            assert!(error.contains(&remedy), "{error}");
            std::fs::remove_file(&file).expect("as it was");
        }
        std::fs::remove_dir_all(&dir).expect("removed");
    }
}
