//! Reads what a repository contains: the backups, the WAL segments and the timelines.

use super::pgbackrest::{BRIEF, PgBackRest};
use anyhow::{Context as _, bail};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use miniz_oxide::deflate::{CompressionLevel, compress_to_vec};
use miniz_oxide::inflate::decompress_to_vec;
use primacy_member::settings::Section;
use primacy_member::settings::backup::original_stanza;
use primacy_postgres::names::ACCEPTED_AT;
use primacy_postgres::{Position, parse_lsn, segment_name, segment_start_lsn};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// The key of the annotation that has a backup's [`Origin`].
const ANNOTATION: &str = "primacy";
/// The most bytes of its value. Linux limits an environment variable to 128 KiB.
const ANNOTATION_MAX: usize = 120 << 10;
/// Begins a value whose JSON is compressed.
const COMPRESSED: &str = "deflate.";
/// The status codes of `pgbackrest info` for a stanza that exists, and for one that does not.
const PRESENT: [u64; 2] = [0, 2];
const ABSENT: [u64; 2] = [1, 3];

/// The codes of pgBackRest's errors for a file that is malformed, cannot be opened, or cannot be decrypted.
const FILE_FAULTS: [&str; 3] = [": [029]: ", ": [041]: ", ": [095]: "];

/// How many history files are read at once. The promotion of a standby cluster adds more than 128.
const READS_MAX: usize = 8;

/// A stanza, limited to its current database.
#[derive(Clone, Debug, Default)]
pub struct Stanza {
    pub name: String,
    /// The system identifier.
    pub system: u64,
    /// The major version of PostgreSQL.
    pub version: String,
    /// Oldest first.
    pub backups: Vec<BackupSet>,
    /// The directory of its WAL.
    archive_id: String,
    /// The highest name of an archived segment.
    pub(crate) last_segment: String,
}

/// A complete backup. Times are in whole seconds since 1970, rounded down.
#[derive(Clone, Debug, Default)]
pub struct BackupSet {
    pub label: String,
    /// `full`, `diff` or `incr`.
    pub kind: String,
    pub began: i64,
    pub ended: i64,
    pub timeline: u32,
    pub start_lsn: u64,
    pub stop_lsn: u64,
    /// The size of the database.
    pub bytes: u64,
    /// What this backup has added to the repository.
    pub stored_bytes: u64,
    pub has_page_errors: bool,
    pub origin: Option<Origin>,
    pub(super) start_segment: String,
}

/// What a new cluster needs besides the data. The newest backup is annotated with the current value.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Origin {
    /// The name of the superuser.
    pub superuser: String,
    /// The dynamic configuration.
    pub dynamic: Section,
}

/// The archived WAL of a stanza.
#[derive(Clone, Debug, Default)]
pub struct Archive {
    pub(super) segment_size: u64,
    /// When each segment was archived, by timeline and number.
    pub(super) segments: BTreeMap<(u32, u64), i64>,
    pub(super) histories: BTreeMap<u32, History>,
}

/// A timeline history file.
#[derive(Clone, Debug, Default)]
pub(super) struct History {
    /// When it was archived. For an accepted copy, when that became the data directory.
    pub archived: i64,
    /// Where each ancestor ends, oldest first.
    pub forks: Vec<Position>,
    /// A point-in-time recovery has begun this timeline.
    pub is_recovery: bool,
}

impl Origin {
    /// The environment variable with which pgBackRest annotates a backup. Other users can read command lines.
    /// `None` if the configuration is too large for that.
    pub(super) fn variable(&self) -> Option<(&'static str, String)> {
        let json = primacy_os::format::encode(self).expect("an origin is a JSON object");
        let mut value = BASE64_URL_SAFE_NO_PAD.encode(&json);
        if value.len() > ANNOTATION_MAX {
            let compressed = compress_to_vec(json.as_ref(), CompressionLevel::BestCompression as u8);
            value = COMPRESSED.to_owned() + &BASE64_URL_SAFE_NO_PAD.encode(compressed);
        }
        (value.len() <= ANNOTATION_MAX).then(|| ("PGBACKREST_ANNOTATION", format!("{ANNOTATION}={value}")))
    }

    fn parse(annotation: &str) -> Option<Origin> {
        let json = match annotation.strip_prefix(COMPRESSED) {
            Some(text) => decompress_to_vec(&BASE64_URL_SAFE_NO_PAD.decode(text).ok()?).ok()?,
            None => BASE64_URL_SAFE_NO_PAD.decode(annotation).ok()?,
        };
        primacy_os::format::decode(&json).ok()
    }
}

impl BackupSet {
    /// `None` for a backup of a stopped server, which has no WAL position.
    fn parse(entry: &Value) -> Option<BackupSet> {
        let text = |pointer: &str| entry.pointer(pointer)?.as_str();
        Some(BackupSet {
            label: text("/label")?.to_owned(),
            kind: text("/type")?.to_owned(),
            began: entry["timestamp"]["start"].as_i64()?,
            ended: entry["timestamp"]["stop"].as_i64()?,
            timeline: timeline_of(text("/archive/start")?)?,
            start_lsn: parse_lsn(text("/lsn/start")?)?,
            stop_lsn: parse_lsn(text("/lsn/stop")?)?,
            bytes: entry["info"]["size"].as_u64()?,
            stored_bytes: entry["info"]["repository"]["delta"].as_u64()?,
            has_page_errors: entry["error"] == true,
            origin: entry["annotation"][ANNOTATION].as_str().and_then(Origin::parse),
            start_segment: text("/archive/start")?.to_owned(),
        })
    }
}

impl Stanza {
    pub(crate) fn parse(entry: &Value) -> Option<Stanza> {
        let database = entry["db"].as_array()?.iter().max_by_key(|database| database["id"].as_u64())?;
        let own = |list: &str| {
            entry[list].as_array().into_iter().flatten().filter(|it| it["database"]["id"] == database["id"])
        };
        let version = database["version"].as_str()?.to_owned();
        Some(Stanza {
            name: entry["name"].as_str()?.to_owned(),
            system: database["system-id"].as_u64()?,
            backups: own("backup").filter_map(BackupSet::parse).collect(),
            archive_id: format!("{version}-{}", database["id"]),
            last_segment: own("archive")
                .find_map(|archive| archive["max"].as_str())
                .unwrap_or_default()
                .to_owned(),
            version,
        })
    }

    /// Whether a major upgrade has continued the database of `earlier` here. It has another system identifier
    /// then.
    pub(crate) fn is_upgrade_of(&self, earlier: &Stanza) -> bool {
        original_stanza(&self.name) == original_stanza(&earlier.name) && self.version > earlier.version
    }

    /// The size with which the positions of all backups agree with their file names. PostgreSQL's default is
    /// preferred.
    pub(super) fn segment_size(&self) -> u64 {
        let fits = |size: &u64| {
            self.backups.iter().all(|it| segment_name(it.timeline, it.start_lsn, *size) == it.start_segment)
        };
        [24].into_iter().chain(20..=30).map(|bits| 1 << bits).find(fits).unwrap_or(1 << 24)
    }
}

impl Archive {
    /// An archive without files.
    pub(crate) fn of(stanza: &Stanza) -> Archive {
        Archive { segment_size: stanza.segment_size(), ..Archive::default() }
    }

    /// Adds a file, if it is a segment. A checksum follows the name. Partial segments and temporary files do
    /// not count.
    pub(crate) fn add_segment(&mut self, name: &str, archived: i64) {
        let segment = name.split_once('-').filter(|_| !name.ends_with(".tmp"));
        let start = segment.and_then(|(name, _)| segment_start_lsn(name, self.segment_size));
        if let Some((timeline, start)) = timeline_of(name).zip(start) {
            self.segments.insert((timeline, start / self.segment_size), archived);
        }
    }

    #[cfg(any(test, fuzzing))]
    pub(crate) fn add_history(&mut self, timeline: u32, text: &str, archived: i64) {
        self.histories.insert(timeline, History::parse(text, archived));
    }
}

/// The timeline in the name of a WAL file.
pub(crate) fn timeline_of(name: &str) -> Option<u32> {
    u32::from_str_radix(name.get(..8)?, 16).ok().filter(|timeline| *timeline > 0)
}

impl History {
    fn parse(text: &str, archived: i64) -> History {
        let mut history = History { archived, ..History::default() };
        for mut fields in text.lines().map(|line| line.split('\t')) {
            if let Some((timeline, lsn)) =
                fields.next().and_then(|it| it.parse().ok()).zip(fields.next().and_then(parse_lsn))
            {
                history.forks.push(Position { timeline, lsn });
                let reason = fields.next();
                history.is_recovery = reason.is_some_and(|reason| reason != "no recovery target specified");
                let accepted = reason.and_then(|reason| reason.rsplit_once(ACCEPTED_AT)?.1.parse().ok());
                history.archived = accepted.unwrap_or(archived);
            }
        }
        history
    }
}

impl PgBackRest {
    /// The configured stanza; `None` if it has not been created.
    ///
    /// # Errors
    /// If the repository cannot be read.
    pub async fn stanza(&self) -> anyhow::Result<Option<Stanza>> {
        let entries = self.info(self.command(&["info", "--output=json", BRIEF])).await?;
        entries.into_iter().find_map(|(_, entry)| entry.transpose()).transpose()
    }

    /// All stanzas that can be read. Others may belong to clusters with other keys.
    ///
    /// # Errors
    /// If none can be read because of an error.
    pub async fn stanzas(&self) -> anyhow::Result<Vec<Stanza>> {
        Ok(self.all_stanzas().await?.0)
    }

    /// Like [`PgBackRest::stanzas`], with the names of the others.
    pub(crate) async fn all_stanzas(&self) -> anyhow::Result<(Vec<Stanza>, Vec<String>)> {
        let entries = self.info(self.for_all_stanzas(&["info", "--output=json", BRIEF])).await?;
        let is_any_read = entries.iter().any(|(_, entry)| matches!(entry, Ok(Some(_))));
        let mut stanzas = Vec::new();
        let mut unreadable = Vec::new();
        for (name, entry) in entries {
            match entry {
                Err(_) if is_any_read => unreadable.push(name),
                entry => stanzas.extend(entry?),
            }
        }
        Ok((stanzas, unreadable))
    }

    /// pgBackRest reports an unreadable repository in its output, and succeeds.
    async fn info(
        &self,
        command: tokio::process::Command,
    ) -> anyhow::Result<Vec<(String, anyhow::Result<Option<Stanza>>)>> {
        const UNKNOWN: &str = "the output of `pgbackrest info` has an unknown format";
        // An error about a file that cannot be decrypted quotes its bytes unescaped.
        let output = self.output(command).await?.replace(char::is_control, " ");
        let entries: Vec<Value> = serde_json::from_str(&output).ok().context(UNKNOWN)?;
        let parse = |entry: &Value| match entry["status"]["code"].as_u64().context(UNKNOWN)? {
            code if PRESENT.contains(&code) => Stanza::parse(entry).context(UNKNOWN).map(Some),
            code if ABSENT.contains(&code) => Ok(None),
            _ => bail!(self.explain(entry["repo"][0]["status"]["message"].as_str().context(UNKNOWN)?)),
        };
        Ok(entries
            .iter()
            .map(|entry| (entry["name"].as_str().unwrap_or_default().to_owned(), parse(entry)))
            .collect())
    }

    /// Whether the archive of `stanza` has the complete segment `name`.
    pub(super) async fn has_segment(&self, stanza: &Stanza, name: &str) -> anyhow::Result<bool> {
        let dir = format!("archive/{}/{}/{}", stanza.name, stanza.archive_id, &name[..16]);
        let listing =
            self.output(self.for_all_stanzas(&["repo-ls", &format!("--filter=^{name}-"), &dir])).await?;
        Ok(listing.lines().any(|file| file.starts_with(name) && !file.ends_with(".tmp")))
    }

    /// Lists the WAL of `stanza`, and reads the histories that can matter for its backups.
    ///
    /// # Errors
    /// If the repository cannot be read.
    pub async fn archive(&self, stanza: &Stanza) -> anyhow::Result<Archive> {
        #[derive(Deserialize)]
        struct File {
            time: Option<i64>,
        }
        let dir = format!("archive/{}/{}", stanza.name, stanza.archive_id);
        let listing =
            self.output(self.for_all_stanzas(&["repo-ls", "--recurse", "--output=json", &dir])).await?;
        let files: BTreeMap<String, File> =
            serde_json::from_str(&listing).context("could not list the archived WAL")?;
        let mut archive = Archive::of(stanza);
        let oldest = stanza.backups.iter().map(|backup| backup.timeline).min().unwrap_or(u32::MAX);
        let mut reads = Vec::new();
        for (path, time) in files.iter().filter_map(|(path, file)| Some((path, file.time?))) {
            let name = path.rsplit('/').next().unwrap_or(path);
            match timeline_of(name) {
                Some(timeline) if name.ends_with(".history") && timeline >= oldest => {
                    let path = format!("{dir}/{name}");
                    reads.push(async move {
                        let text = self.read_unless_damaged(&path).await?;
                        anyhow::Ok((timeline, History::parse(&text.unwrap_or_default(), time)))
                    });
                }
                _ => archive.add_segment(name, time),
            }
        }
        archive.histories = stream::iter(reads).buffer_unordered(READS_MAX).try_collect().await?;
        Ok(archive)
    }

    /// The text of a file; `None` if it is damaged. Only a recovery that needs the file must fail then.
    async fn read_unless_damaged(&self, path: &str) -> anyhow::Result<Option<String>> {
        match self.output(self.for_all_stanzas(&["repo-get", path])).await {
            Ok(text) => Ok(Some(text)),
            Err(error) if FILE_FAULTS.iter().any(|code| error.to_string().contains(code)) => Ok(None),
            Err(error) => Err(error.context(format!("could not read {path}"))),
        }
    }

    /// Deletes the files of backups that have not been completed, and applies the retention. No backup may be
    /// running.
    pub(super) async fn free_space(&self) -> anyhow::Result<()> {
        let dir = format!("backup/{}", self.backup.stanza);
        let list = async |dir: &str, filter: &str| {
            self.output(self.for_all_stanzas(&["repo-ls", filter, dir])).await
        };
        let stanza = self.stanza().await?.context("the stanza is missing")?;
        let newest_complete = stanza.backups.last().map_or("", |backup| &backup.label);
        for label in list(&dir, "--filter=^[0-9]{8}-[0-9]{6}F").await?.lines() {
            if label <= newest_complete {
                continue;
            }
            // pgBackRest writes this file when the backup is complete.
            let path = format!("{dir}/{label}");
            let has_manifest = !list(&path, r"--filter=^backup\.manifest$").await?.is_empty();
            if !has_manifest {
                self.output(self.for_all_stanzas(&["repo-rm", "--recurse", &path])).await?;
            }
        }
        self.expire(&stanza.backups).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn reads_the_released_annotation() {
        use primacy_member::fixtures::{json, release_0_3_fixture};
        let stanza = Stanza::parse(&json(&release_0_3_fixture("pgbackrest-info.json"))[0]).expect("a stanza");
        let origin = stanza.backups[0].origin.as_ref().expect("an annotation");
        assert_eq!(origin.superuser, "postgres");
        assert_eq!(origin.dynamic["synchronous_mode"], "quorum");
    }

    #[test]
    fn keeps_only_the_current_database_and_reads_its_annotation() {
        let origin = Origin {
            superuser: "admin".to_owned(),
            dynamic: Section::from_iter([("ttl".to_owned(), json!(7))]),
        };
        let backup = |database: u64| {
            json!({
                "label": "20270101-020000F",
                "type": "full",
                "database": {"id": database},
                "timestamp": {"start": 10, "stop": 20},
                "archive": {"start": "000000030000000000000006"},
                "lsn": {"start": "0/18000028", "stop": "0/18000100"},
                "info": {"size": 9, "repository": {"delta": 1}},
                "annotation": {"primacy": origin.variable().expect("it is small").1.strip_prefix("primacy=")},
            })
        };
        let databases =
            json!([{"id": 1, "system-id": 5, "version": "15"}, {"id": 2, "system-id": 6, "version": "17"}]);
        let stanza = Stanza::parse(&json!({"name": "x", "db": databases, "backup": [backup(1), backup(2)]}))
            .expect("valid");
        assert_eq!((stanza.system, &*stanza.archive_id, stanza.backups.len()), (6, "17-2", 1));
        assert_eq!((stanza.backups[0].timeline, stanza.segment_size()), (3, 64 << 20));
        assert_eq!(stanza.backups[0].origin, Some(origin));
    }

    #[test]
    fn a_large_configuration_is_compressed_or_left_out() {
        let with_lines = |count: u64| {
            let lines: Vec<_> = (0..count).map(|n| format!("hostssl db_{n} app_{n} all cert")).collect();
            Origin { dynamic: Section::from_iter([("pg_hba".to_owned(), json!(lines))]), ..Origin::default() }
        };
        let large = with_lines(10_000);
        let (_, variable) = large.variable().expect("it fits");
        assert_eq!(variable.strip_prefix("primacy=").and_then(Origin::parse), Some(large));
        assert!(with_lines(40_000).variable().is_none());
    }

    #[test]
    fn recognizes_the_timeline_of_a_recovery() {
        let promoted = "1\t0/3000000\tno recovery target specified\n";
        assert!(!History::parse(promoted, 0).is_recovery);
        let recovered =
            History::parse(&format!("{promoted}\n2\t0/5000100\tbefore 2027-01-01 02:00:00+00\n\n"), 0);
        assert!(recovered.is_recovery);
        assert_eq!(recovered.forks[1], Position { timeline: 2, lsn: 0x500_0100 });
    }
}
