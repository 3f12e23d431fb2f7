//! Quarantined data directories: a crash loses none, and pruning deletes none that should be kept. These
//! tests start no server.

use primacy_postgres::{
    Instant, Position, Postgres, QuarantineInfo, RetentionPolicy, Settings, finish_move, layout,
};
use rustix::time::{ClockId, clock_gettime};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;

fn soon() -> Instant {
    Instant::now() + Duration::from_secs(30)
}

struct TempDir {
    root: PathBuf,
    postgres: Postgres,
}

impl TempDir {
    fn new(test: &str) -> TempDir {
        let root = std::env::temp_dir().join(format!("primacy-aside-{}-{test}", std::process::id()));
        fs::create_dir_all(&root).unwrap();
        let settings = Settings { data_dir: root.join("data"), ..Settings::default() };
        TempDir { root, postgres: Postgres::new(settings) }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.root.join(name)
    }

    /// Creates a fake data directory with one file.
    fn make(&self, name: &str) {
        fs::create_dir_all(self.path(name).join("base/1")).unwrap();
        fs::write(self.path(name).join("base/1/2"), vec![1; 10_000]).unwrap();
    }

    /// Creates a fake data directory with a tablespace and a separate WAL directory.
    fn make_with_parts(&self) {
        self.make("data");
        fs::create_dir_all(self.path("data/pg_tblspc")).unwrap();
        for (link, part) in [("data/pg_tblspc/16400", "space/PG_15_1"), ("data/pg_wal", "wal")] {
            fs::create_dir_all(self.path(part)).unwrap();
            fs::write(self.path(part).join("file"), part).unwrap();
            symlink(self.path(part.split('/').next().unwrap()), self.path(link)).unwrap();
        }
    }

    /// Creates a directory that appears to have been quarantined this long ago. Returns its number.
    async fn aside(&self, seconds_ago: u64) -> u64 {
        self.aside_as(seconds_ago, &QuarantineInfo::default()).await
    }

    async fn aside_as(&self, seconds_ago: u64, aside: &QuarantineInfo) -> u64 {
        self.make("data");
        let path = self.postgres.quarantine(aside, || true, soon()).await.unwrap();
        let number = now() - seconds_ago;
        let aged = self.path(&format!("data.aside-{number}"));
        fs::rename(&path, &aged).unwrap();
        fs::rename(manifest_of(&path), manifest_of(&aged)).unwrap();
        // Without the boot time, the age is derived from the wall clock alone.
        let mut manifest: Value = serde_json::from_slice(&fs::read(manifest_of(&aged)).unwrap()).unwrap();
        manifest.as_object_mut().unwrap().remove("boot").unwrap();
        fs::write(manifest_of(&aged), manifest.to_string()).unwrap();
        number
    }

    fn names(&self) -> Vec<String> {
        let names = fs::read_dir(&self.root).unwrap().map(|entry| entry.unwrap().file_name());
        let mut names: Vec<String> = names.map(|name| name.into_string().unwrap()).collect();
        names.sort();
        names
    }

    async fn prune(&self, keep: RetentionPolicy) -> primacy_postgres::PruneReport {
        self.postgres.prune_quarantine(keep, |_| true, soon()).await.unwrap()
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        drop(fs::remove_dir_all(&self.root));
    }
}

fn manifest_of(path: &Path) -> PathBuf {
    format!("{}.json", path.display()).into()
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

fn pair(number: u64) -> [String; 2] {
    [format!("data.aside-{number}"), format!("data.aside-{number}.json")]
}

#[tokio::test]
async fn quarantine_writes_a_manifest_and_overwrites_nothing() {
    let dir = TempDir::new("manifest");
    let end = Position { timeline: 3, lsn: 0x500_0060 };
    let aside = QuarantineInfo {
        why: "it left the elected history".to_owned(),
        member: "a".to_owned(),
        system_id: Some("7432156789012345678".to_owned()),
        lineage: vec!["3 1f".to_owned()],
        end: Some(end),
        ..QuarantineInfo::default()
    };
    // Quarantine twice within a second, while a dangling link and a pending deletion occupy the next two
    // numbers.
    symlink("nowhere", dir.path(&format!("data.aside-{}", now()))).unwrap();
    let doomed = now() + 1;
    fs::write(dir.path(&format!("data.removing-{doomed}.json")), "").unwrap();
    let mut paths = Vec::new();
    for _ in 0..2 {
        dir.make("data");
        paths.push(dir.postgres.quarantine(&aside, || true, soon()).await.unwrap());
        assert!(!dir.path("data").exists());
    }
    let copies = dir.postgres.quarantined_dirs().unwrap();
    assert_eq!(copies.iter().map(|copy| &copy.path).collect::<Vec<_>>(), paths.iter().collect::<Vec<_>>());
    for copy in copies {
        assert_ne!(copy.seconds, doomed);
        assert_eq!(copy.manifest.aside, aside);
        assert_eq!(copy.manifest.from, dir.path("data"));
        assert!(copy.manifest.bytes.unwrap() >= 10_000);
        assert_eq!(fs::read(copy.path.join("base/1/2")).unwrap(), vec![1; 10_000]);
    }
    let nothing = dir.postgres.quarantine(&aside, || true, soon()).await.unwrap_err().to_string();
    assert!(nothing.ends_with("it does not exist"), "{nothing}");
}

#[tokio::test]
async fn remains_of_an_interrupted_quarantine_are_reported_and_kept() {
    let dir = TempDir::new("crash");
    // The manifest was written, but the data directory was not renamed.
    dir.make("data");
    fs::write(dir.path("data.aside-5.json"), r#"{"from": "/data", "bytes": 1}"#).unwrap();
    // One manifest is missing, and one is malformed.
    dir.make("data.aside-6");
    dir.make("data.aside-7");
    fs::write(dir.path("data.aside-7.json"), "{").unwrap();
    dir.make("data.aside-mine");
    dir.make("data.removing-8");
    let before = dir.names();
    let pruned = dir.prune(RetentionPolicy { count: 1, age: Duration::ZERO, min_free: 0 }).await;
    assert_eq!(dir.names(), before);
    assert_eq!((pruned.removed, pruned.kept, pruned.short), (vec![], vec![], None));
    for name in
        ["data.aside-5.json", "data.aside-6 ", "data.aside-7 ", "data.aside-mine ", "data.removing-8 "]
    {
        let path = dir.path(name);
        let path = path.to_str().unwrap();
        assert_eq!(pruned.odd.iter().filter(|odd| odd.contains(path)).count(), 1, "{name}: {:?}", pruned.odd);
    }
    // The data directory can still be quarantined, under another name.
    let aside = dir.postgres.quarantine(&QuarantineInfo::default(), || true, soon()).await.unwrap();
    assert_eq!(dir.postgres.quarantined_dirs().unwrap()[0].path, aside);
}

#[tokio::test]
async fn prunes_only_old_directories_beyond_the_count() {
    let dir = TempDir::new("rules");
    let mut numbers = Vec::new();
    for age in [30 * DAY, 9 * DAY, 8 * DAY, 2 * DAY, 10] {
        numbers.push(dir.aside(age).await);
    }
    let keep = |count, days| RetentionPolicy { count, age: Duration::from_secs(days * DAY), min_free: 0 };
    assert_eq!(dir.prune(keep(3, 40)).await.removed, Vec::<PathBuf>::new());
    assert_eq!(dir.prune(keep(5, 0)).await.removed, Vec::<PathBuf>::new());
    let pruned = dir.prune(keep(3, 8)).await;
    assert_eq!(pruned.removed, [0, 1].map(|at| dir.path(&format!("data.aside-{}", numbers[at]))));
    assert_eq!(pruned.kept.iter().map(|copy| copy.seconds).collect::<Vec<_>>(), numbers[2..]);
    assert_eq!(dir.names(), numbers[2..].iter().flat_map(|number| pair(*number)).collect::<Vec<_>>());
}

#[tokio::test]
async fn incomplete_directories_do_not_count_toward_retention() {
    let dir = TempDir::new("partial");
    let partial = QuarantineInfo { partial: true, ..QuarantineInfo::default() };
    let whole = dir.aside(9 * DAY).await;
    let mut halves = Vec::new();
    for age in [8 * DAY, 2 * DAY, HOUR / 2] {
        halves.push(dir.aside_as(age, &partial).await);
    }
    let keep = RetentionPolicy { count: 1, age: Duration::from_secs(3 * DAY), min_free: 0 };
    let kept = dir.prune(keep).await.kept;
    assert_eq!(kept.iter().map(|copy| copy.seconds).collect::<Vec<_>>(), [whole, halves[1], halves[2]]);
    let kept = dir.prune(RetentionPolicy { min_free: u64::MAX, ..keep }).await.kept;
    assert_eq!(kept.iter().map(|copy| copy.seconds).collect::<Vec<_>>(), [whole, halves[2]]);
}

#[tokio::test]
async fn full_disk_keeps_the_minimum_and_reports_the_space_in_use() {
    let dir = TempDir::new("room");
    let mut numbers = Vec::new();
    for age in [3 * HOUR, 2 * HOUR, HOUR / 2, 10] {
        numbers.push(dir.aside(age).await);
    }
    let space = dir.postgres.disk_space().unwrap();
    assert!(space.free > 0 && space.free <= space.total);
    // Neither the newest directory nor one that is less than an hour old is deleted.
    let pruned =
        dir.prune(RetentionPolicy { count: 0, min_free: u64::MAX, ..RetentionPolicy::default() }).await;
    assert_eq!(pruned.kept.iter().map(|copy| copy.seconds).collect::<Vec<_>>(), numbers[2..]);
    let short = pruned.short.unwrap();
    for number in &numbers[2..] {
        assert!(short.contains(&format!("data.aside-{number} (")), "{short}");
    }
    assert!(short.contains("kB)") && short.contains("primacy.aside.keep"), "{short}");
    assert_eq!(dir.postgres.space_shortage(0).unwrap(), None);
}

#[tokio::test]
async fn deletion_resumes_from_any_step() {
    let dir = TempDir::new("steps");
    let manifest = |number: u64| fs::read(dir.path(&format!("data.aside-{number}.json"))).unwrap();
    let mut numbers = Vec::new();
    for age in [13, 12, 11, 10] {
        numbers.push(dir.aside(age).await);
    }
    // Interrupt three deletions: after renaming the manifest, after renaming the directory, and after
    // deleting it.
    for (step, number) in numbers[..3].iter().enumerate() {
        let [copy, mark] = pair(*number).map(|name| dir.path(&name));
        let doomed = dir.path(&format!("data.removing-{number}"));
        assert!(!manifest(*number).is_empty());
        fs::rename(mark, manifest_of(&doomed)).unwrap();
        match step {
            0 => {}
            1 => fs::rename(copy, doomed).unwrap(),
            _ => fs::remove_dir_all(copy).unwrap(),
        }
    }
    // A deadline in the past only postpones the deletion.
    let late = dir.postgres.prune_quarantine(RetentionPolicy::default(), |_| true, Instant::now()).await;
    assert!(late.unwrap_err().to_string().contains("timed out"));
    let pruned = dir.prune(RetentionPolicy::default()).await;
    assert_eq!(pruned.removed.len(), 3);
    assert_eq!(dir.names(), pair(numbers[3]));
}

#[tokio::test]
async fn external_directories_are_quarantined_and_deleted_with_the_data() {
    let dir = TempDir::new("parts");
    dir.make_with_parts();
    let path = dir.postgres.quarantine(&QuarantineInfo::default(), || true, soon()).await.unwrap();
    let number = dir.postgres.quarantined_dirs().unwrap()[0].seconds;
    let parts = [format!("space.aside-{number}"), format!("wal.aside-{number}")];
    assert_eq!(dir.names(), [&pair(number)[..], &parts].concat());
    assert_eq!(fs::read_to_string(path.join("pg_tblspc/16400/PG_15_1/file")).unwrap(), "space/PG_15_1");
    assert_eq!(fs::read_to_string(path.join("pg_wal/file")).unwrap(), "wal");
    let manifest = dir.postgres.quarantined_dirs().unwrap().remove(0).manifest;
    let recorded: Vec<_> =
        manifest.elsewhere.iter().map(|part| (part.from.clone(), part.to.clone())).collect();
    let expected = ["space", "wal"].map(|name| (dir.path(name), dir.path(&format!("{name}.aside-{number}"))));
    assert_eq!(recorded, expected);
    assert!(manifest.elsewhere.iter().all(|part| part.bytes.is_some_and(|bytes| bytes > 0)));
    // A directory that is moved back manually is complete, and can be quarantined again.
    fs::rename(&path, dir.path("data")).unwrap();
    fs::remove_file(manifest_of(&path)).unwrap();
    let path = dir.postgres.quarantine(&QuarantineInfo::default(), || true, soon()).await.unwrap();
    assert_eq!(fs::read_to_string(path.join("pg_wal/file")).unwrap(), "wal");
    // New files at the tablespace's old path belong to another data directory, and must survive.
    fs::create_dir_all(dir.path("space/PG_15_1")).unwrap();
    let number = dir.postgres.quarantined_dirs().unwrap()[0].seconds;
    fs::rename(manifest_of(&path), dir.path(&format!("data.removing-{number}.json"))).unwrap();
    dir.prune(RetentionPolicy::default()).await;
    assert_eq!(dir.names(), ["space"]);
}

#[tokio::test]
async fn a_tablespace_that_was_not_moved_before_a_crash_is_moved_afterwards() {
    let dir = TempDir::new("halfway");
    dir.make_with_parts();
    let path = dir.postgres.quarantine(&QuarantineInfo::default(), || true, soon()).await.unwrap();
    let copy = dir.postgres.quarantined_dirs().unwrap().remove(0);
    let expected = dir.names();
    // The tablespace was not moved yet. The WAL was moved, but its link still has the old target.
    let [space, wal] = &copy.manifest.elsewhere[..] else { panic!("{copy:?}") };
    fs::rename(&space.to, &space.from).unwrap();
    for part in [space, wal] {
        fs::remove_file(path.join(&part.link)).unwrap();
        symlink(&part.from, path.join(&part.link)).unwrap();
    }
    dir.prune(RetentionPolicy::default()).await;
    assert_eq!(dir.names(), expected);
    for part in [space, wal] {
        assert_eq!(fs::read_link(path.join(&part.link)).unwrap(), part.to);
    }
}

#[tokio::test]
async fn immovable_tablespace_prevents_the_quarantine() {
    let dir = TempDir::new("stuck");
    dir.make_with_parts();
    fs::write(dir.path("space/mine"), "").unwrap();
    let before = dir.names();
    let refused = || async {
        dir.postgres.quarantine(&QuarantineInfo::default(), || true, soon()).await.unwrap_err().to_string()
    };
    let why = refused().await;
    assert!(why.contains(dir.path("space").to_str().unwrap()) && why.contains("it contains mine"), "{why}");
    fs::remove_file(dir.path("space/mine")).unwrap();
    assert_eq!(dir.names(), before);
    // An empty tablespace location and a dangling link need not be moved.
    fs::create_dir(dir.path("empty")).unwrap();
    symlink(dir.path("empty"), dir.path("data/pg_tblspc/16401")).unwrap();
    symlink("/nowhere", dir.path("data/pg_tblspc/16402")).unwrap();
    dir.postgres.quarantine(&QuarantineInfo::default(), || true, soon()).await.unwrap();
    assert!(dir.path("empty").exists());
}

#[tokio::test]
async fn quarantine_order_survives_clock_changes() {
    let dir = TempDir::new("clock");
    // The clock was far ahead for a while.
    let ahead = now() + 400 * DAY;
    for (number, name) in [(ahead, "data.removing-"), (ahead - 7, "data.aside-")] {
        dir.make(&format!("{name}{number}"));
        fs::write(dir.path(&format!("{name}{number}.json")), r#"{"from": "/data", "bytes": 1}"#).unwrap();
    }
    dir.make("data");
    let path = dir.postgres.quarantine(&QuarantineInfo::default(), || true, soon()).await.unwrap();
    assert_eq!(path, dir.path(&format!("data.aside-{}", ahead + 1)));
    assert_eq!(dir.postgres.quarantined_dirs().unwrap().last().unwrap().path, path);
    // A number too large to be incremented is ignored.
    dir.make(&format!("data.aside-{}", u64::MAX));
    dir.make("data");
    let path = dir.postgres.quarantine(&QuarantineInfo::default(), || true, soon()).await.unwrap();
    assert_eq!(path, dir.path(&format!("data.aside-{}", ahead + 2)));
}

#[tokio::test]
async fn recent_directory_survives_a_forward_clock_jump() {
    let dir = TempDir::new("leap");
    let mut numbers = Vec::new();
    // These were quarantined just now, while the wall clock showed much earlier times.
    for age in [30 * DAY, 20 * DAY, 10 * DAY] {
        dir.make("data");
        let path = dir.postgres.quarantine(&QuarantineInfo::default(), || true, soon()).await.unwrap();
        let aged = dir.path(&format!("data.aside-{}", now() - age));
        fs::rename(&path, &aged).unwrap();
        fs::rename(manifest_of(&path), manifest_of(&aged)).unwrap();
        numbers.push(now() - age);
    }
    let keep = RetentionPolicy { count: 1, age: Duration::ZERO, min_free: u64::MAX };
    assert_eq!(dir.prune(keep).await.removed, Vec::<PathBuf>::new());
    // A directory from an earlier boot has an unknown age.
    let manifest = manifest_of(&dir.path(&format!("data.aside-{}", numbers[0])));
    let mut text: Value = serde_json::from_slice(&fs::read(&manifest).unwrap()).unwrap();
    text["boot"]["id"] = "another".into();
    fs::write(&manifest, text.to_string()).unwrap();
    let is_up_for_an_hour = || clock_gettime(ClockId::Boottime).tv_sec >= 3_600;
    let before = is_up_for_an_hour();
    let removed = dir.prune(keep).await.removed.len();
    // That directory is deleted only once the host has been up for an hour.
    assert!([before, is_up_for_an_hour()].map(usize::from).contains(&removed), "{removed}");
}

/// The files and links below a directory, with their contents or targets.
fn tree(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        match fs::read_link(&path) {
            Ok(target) => found.push((path, target.into_os_string().into_encoded_bytes())),
            Err(_) if path.is_dir() => found.extend(tree(&path)),
            Err(_) => found.push((path.clone(), fs::read(path).unwrap())),
        }
    }
    found.sort();
    found
}

impl TempDir {
    /// Like [`TempDir::make_with_parts`], with a data directory and a tablespace that must stay where they are.
    fn make_fixed(&self) {
        self.make_with_parts();
        fs::write(self.path("data/PG_VERSION"), "15").unwrap();
        for dir in ["data", "space"] {
            fs::create_dir_all(layout::work_dir(&self.path(dir))).unwrap();
            fs::create_dir(self.path(dir).join("lost+found")).unwrap();
            fs::write(self.path(dir).join("lost+found/#12"), "recovered").unwrap();
        }
    }
}

/// A quarantine, a rewind and the end of a clone pass through these states, in one direction or the other.
#[test]
fn a_move_that_is_interrupted_at_any_step_leaves_all_data_in_place() {
    let dir = TempDir::new("transit");
    dir.make_fixed();
    let expected = tree(&dir.root);
    let data = dir.path("data");
    let space = dir.path("space");
    let transit = layout::inner_path(&data, ".transit");
    let staged = layout::inner_path(&space, ".staged");
    let take = |name: &str| fs::rename(data.join(name), transit.join(name));
    let link = transit.join("pg_tblspc/16400");
    let steps: [&dyn Fn() -> std::io::Result<()>; 8] = [
        &|| fs::create_dir(&transit),
        &|| take("PG_VERSION"),
        &|| take("pg_tblspc"),
        &|| take("base"),
        &|| take("pg_wal"),
        &|| fs::create_dir_all(&staged),
        &|| fs::remove_file(&link).and_then(|()| symlink(&staged, &link)),
        &|| fs::rename(space.join("PG_15_1"), staged.join("PG_15_1")),
    ];
    for done in 0..=steps.len() {
        steps[..done].iter().for_each(|step| step().unwrap());
        finish_move(&data).unwrap();
        assert_eq!(tree(&dir.root), expected, "after {done} steps");
        assert!(!transit.exists());
    }
    // A file in the way is not overwritten, and the directory does not look complete meanwhile.
    steps.iter().for_each(|step| step().unwrap());
    fs::write(data.join("pg_wal"), "mine").unwrap();
    finish_move(&data).unwrap_err();
    assert!(!data.join("PG_VERSION").exists());
    assert_eq!(fs::read(data.join("pg_wal")).unwrap(), b"mine");
    fs::rename(data.join("pg_wal"), data.join("PG_VERSION")).unwrap();
    assert!(finish_move(&data).unwrap_err().to_string().contains("has been filled since"));
    fs::remove_file(data.join("PG_VERSION")).unwrap();
    finish_move(&data).unwrap();
    assert_eq!(tree(&dir.root), expected);
}

#[tokio::test]
async fn directories_that_cannot_be_renamed_keep_their_quarantine_inside() {
    let dir = TempDir::new("inside");
    dir.make_fixed();
    let path = dir.postgres.quarantine(&QuarantineInfo::default(), || true, soon()).await.unwrap();
    assert!(path.starts_with(layout::work_dir(&dir.path("data"))));
    assert_eq!(dir.postgres.inspect(soon()).await.unwrap(), primacy_postgres::DataDirState::Absent);
    let expected = tree(&dir.root);
    let copy = dir.postgres.quarantined_dirs().unwrap().remove(0);
    assert_eq!(fs::read_to_string(path.join("pg_tblspc/16400/PG_15_1/file")).unwrap(), "space/PG_15_1");
    // The crash came before or after the tablespace's contents were moved, and before its link was changed.
    let space = &copy.manifest.elsewhere[0];
    for is_moved in [true, false] {
        let partial = layout::with_suffix(&space.to, ".partial");
        fs::rename(&space.to, &partial).unwrap();
        if !is_moved {
            fs::rename(partial.join("PG_15_1"), space.from.join("PG_15_1")).unwrap();
        }
        fs::remove_file(path.join(&space.link)).unwrap();
        symlink(&space.from, path.join(&space.link)).unwrap();
        dir.prune(RetentionPolicy::default()).await;
        assert_eq!(tree(&dir.root), expected);
    }
    dir.postgres.remove_quarantined(&copy, soon()).await.unwrap();
    let left: Vec<_> = tree(&dir.root).into_iter().map(|(path, _)| path).collect();
    assert_eq!(left, ["data/lost+found/#12", "space/lost+found/#12"].map(|name| dir.path(name)));
}

#[tokio::test]
async fn an_evacuated_directory_is_complete_before_the_original_is_deleted() {
    let dir = TempDir::new("evacuate");
    let other = TempDir::new("evacuate-to");
    dir.make_fixed();
    dir.postgres.quarantine(&QuarantineInfo::default(), || true, soon()).await.unwrap();
    let before = tree(&dir.root);
    let copy = dir.postgres.quarantined_dirs().unwrap().remove(0);
    dir.postgres.evacuate(&copy, &other.root, Instant::now()).await.unwrap_err();
    assert_eq!(tree(&dir.root), before);
    assert!(other.names().iter().all(|name| name.ends_with(".partial")), "{:?}", other.names());
    dir.postgres.remove_partial_copies(&other.root, soon()).await.unwrap();
    assert_eq!(other.names(), [""; 0]);
    let moved = dir.postgres.evacuate(&copy, &other.root, soon()).await.unwrap();
    assert_eq!((dir.postgres.quarantined_dirs().unwrap(), other.names().len()), (vec![], 2));
    assert_eq!(tree(&dir.root).len(), 2, "only the files in lost+found are left");
    assert_eq!(fs::read_to_string(moved.join("pg_tblspc/16400/PG_15_1/file")).unwrap(), "space/PG_15_1");
    assert_eq!(fs::read_to_string(moved.join("pg_wal/file")).unwrap(), "wal");
    assert_eq!(fs::read(moved.join("base/1/2")).unwrap().len(), 10_000);
}
