//! Detects a data directory that has gone back in time, as after the restore of a snapshot.
//!
//! Elections rely on a data directory having all the WAL that it has ever acknowledged under its ID, and an older copy has the
//! same ID. While the WAL advances, the agent therefore counts up a number, first in the data directory and then in etcd. A
//! lower number in the directory reveals a copy. The agent does not start it, and tells the core if an operator has.

use crate::context::Context;
use primacy_core::instance::{Failure, Instance};
use primacy_core::{DataDirId, Input, Position, Span, Time};
use primacy_member::host::clock::now;
use primacy_os::{files, format};
use primacy_postgres::names::GENERATION as FILE;
use serde::{Deserialize, Serialize};
use std::cell::Cell;

/// The minimum time between two generations of a running server.
const INTERVAL: Span = Span::secs(5);

/// The content of [`FILE`], and of `primacy/generations/<member>`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Generation {
    data_dir: DataDirId,
    number: u64,
}

/// Whether the directory `id`, whose [`FILE`] has this content, is older than it has been.
///
/// An empty file is the operator's consent. The file may be of another ID, because clones and rewinds copy it.
fn is_outdated(id: DataDirId, content: Option<&[u8]>, recorded: Option<Generation>) -> bool {
    let Some(recorded) = recorded.filter(|recorded| recorded.data_dir == id) else { return false };
    let is_current = |inside: Generation| inside.data_dir == id && inside.number >= recorded.number;
    !content.is_some_and(|content| content.is_empty() || format::decode(content).is_ok_and(is_current))
}

/// Counts the generations.
#[derive(Default)]
pub(crate) struct Generations {
    /// The time and the end of the WAL at the last generation.
    last: Cell<Option<(Time, Position)>>,
    /// The postmaster whose data directory has been compared with the store.
    verified: Cell<Option<i32>>,
}

impl Generations {
    /// Begins a new generation in the background if the server has been started or its WAL has advanced. `refused` receives the
    /// reason why a running standby must not be used.
    pub(crate) fn observe(
        &self,
        ctx: &Context,
        id: DataDirId,
        instance: &Instance,
        refused: impl FnOnce(String),
    ) {
        let Some(data) = instance.data().filter(|_| instance.is_running()) else { return };
        if !self.verify(ctx, id, instance, refused)
            || self.last.get().is_some_and(|(at, end)| end == data.position || now().since(at) < INTERVAL)
        {
            return;
        }
        self.last.set(Some((now(), data.position)));
        let path = ctx.data_dir.join(FILE);
        let ctx = ctx.clone();
        let inside = std::fs::read(&path).ok().and_then(|content| format::decode(&content).ok());
        let known = [inside, recorded(&ctx, id)].into_iter().flatten().filter(|it| it.data_dir == id);
        let number = known.map(|it| it.number).max().unwrap_or(0).saturating_add(1);
        let value = serde_json::json!(format::versioned(&Generation { data_dir: id, number }));
        tokio::spawn(async move {
            match files::persist(path, value.to_string().into_bytes()).await {
                Ok(()) => ctx.status.note(key(&ctx), value),
                Err(error) => {
                    tracing::debug!(%error, "could not record the generation of the data directory")
                }
            }
        });
    }

    /// Whether the running server is known to use the current data directory. Until then a new generation would erase the evidence.
    fn verify(
        &self,
        ctx: &Context,
        id: DataDirId,
        instance: &Instance,
        refused: impl FnOnce(String),
    ) -> bool {
        let Some(postmaster) = ctx.status.details.get().postmaster else { return false };
        if self.verified.get() == Some(postmaster) {
            return true;
        }
        let has_read_store = ctx.status.node_is(|node| node.view().lease.is_some());
        let found = refusal(ctx, id, matches!(instance, Instance::Primary { .. }));
        let Some(reason) = found.ok().filter(|_| has_read_store) else { return false };
        let Some(reason) = reason else {
            self.verified.set(Some(postmaster));
            self.last.take();
            return true;
        };
        if matches!(instance, Instance::Standby { .. }) {
            refused(reason);
        }
        ctx.status.tell(Input::Reverted(id));
        false
    }
}

/// Fails if the stopped data directory, which has the ID `id`, is an older copy of itself.
pub(crate) fn check(ctx: &Context, id: DataDirId, is_writable: bool) -> Result<(), Failure> {
    let reason = refusal(ctx, id, is_writable).unwrap_or_else(|error| {
        Some(format!("could not read {}: {error}", ctx.data_dir.join(FILE).display()))
    });
    reason.map_or(Ok(()), |reason| Err(Failure::Other(reason.into())))
}

/// Why no server may run on the data directory, with the remedy.
fn refusal(ctx: &Context, id: DataDirId, is_writable: bool) -> std::io::Result<Option<String>> {
    // The file is written first, so it must be read last.
    let recorded = recorded(ctx, id);
    let dir = ctx.data_dir.display();
    let content = match std::fs::read(ctx.data_dir.join(FILE)) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
        content => Some(content?),
    };
    if is_writable && content.as_ref().is_some_and(Vec::is_empty) {
        return Ok(Some(format!(
            "{dir} is an older copy, which cannot continue its timeline; it must start as a standby and be elected"
        )));
    }
    Ok(is_outdated(id, content.as_deref(), recorded).then(|| {
        format!(
            "{dir} is an older copy of this member's data directory, such as a restored snapshot. It may lack commits that this \
             member has acknowledged, so it is not used. If another member leads, stop the agent and PostgreSQL, delete \
             {dir}/primacy.json and start the agent. If no newer data is left, accept the loss by replacing {dir}/{FILE} with an \
             empty file"
        )
    }))
}

/// The newest generation of the directory `id` in etcd, under any name that its member has had.
fn recorded(ctx: &Context, id: DataDirId) -> Option<Generation> {
    let contents = ctx.directory.get();
    let notes = contents.notes.iter().filter(|(key, _)| key.starts_with("generations/"));
    let generations = notes.filter_map(|(_, value)| Generation::deserialize(value).ok());
    generations.filter(|it| it.data_dir == id).max_by_key(|it| it.number)
}

fn key(ctx: &Context) -> String {
    format!("generations/{}", ctx.settings().name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_earlier_state_of_the_recorded_directory_is_outdated() {
        let generation = |id, number| Some(Generation { data_dir: DataDirId(id), number });
        let outdated = |inside: Option<Generation>, recorded| {
            let content = inside.map(|inside| format::encode(&inside).expect("JSON"));
            is_outdated(DataDirId(1), content.as_deref(), recorded)
        };
        assert!(outdated(generation(1, 4), generation(1, 5)));
        assert!(outdated(generation(2, 9), generation(1, 1)), "a copy from just after the clone");
        assert!(outdated(None, generation(1, 1)), "a copy from before the upgrade of the agent");
        assert!(!outdated(generation(1, 5), generation(1, 5)));
        assert!(!outdated(generation(1, 6), generation(1, 5)), "etcd was written second, or was restored");
        assert!(!outdated(generation(1, 4), generation(2, 5)), "the member had another directory");
        assert!(!outdated(generation(1, 4), None) && !outdated(None, None));
        assert!(is_outdated(DataDirId(1), Some(b"{"), generation(1, 5)));
        assert!(
            !is_outdated(DataDirId(1), Some(b""), generation(1, 5)),
            "the operator has accepted the loss"
        );
    }

    #[test]
    fn reads_the_released_file() {
        use primacy_member::fixtures::{release_fixture, round_trip};
        assert_eq!(round_trip::<Generation>(&release_fixture("data/primacy.generation.json")).number, 9);
    }
}
