//! The note that a cluster is to be restored from a backup, so that no member runs `initdb` in the meantime.

use super::addresses::{self, Addresses};
use super::backend::{Backend, StoreError, Write};
use super::dynamic_config;
use crate::config::Section;
use crate::status::Notes;
use primacy_core::{Epoch, Position, SystemId};
use primacy_postgres::format;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// The note's value.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Intent {
    /// The member that has begun the restore; empty until one has.
    pub member: String,
    /// Its `bootstrap.method`.
    pub method: String,
    /// The highest timeline number that the removed cluster has used; 0 if it is unknown.
    pub timeline: Epoch,
    /// The system identifier of that cluster, and the timeline of its last primary.
    pub elected: Option<(SystemId, Epoch)>,
    /// The last WAL position that this primary has published.
    pub end: Option<Position>,
    /// The last timelines of the clusters that earlier restores have replaced.
    pub abandoned: Vec<Epoch>,
}

impl Intent {
    /// The key below `primacy/`.
    pub const KEY: &str = "bootstrap/method";

    /// The note among `notes`, which stays after the restore.
    pub fn find(notes: &Notes) -> Option<Intent> {
        Intent::deserialize(notes.get(Intent::KEY)?).ok()
    }

    /// The choice that an operator must make if a backup on `timeline` leads to several histories.
    pub fn timeline_choice(&self, timeline: Epoch) -> Option<String> {
        let (_, elected) = self.elected?;
        let first = self.abandoned.iter().find(|abandoned| **abandoned >= timeline)?;
        Some(format!(
            "set recovery_target_timeline in the method's recovery_conf: to {first} for the history before that restore, or to \
             {elected} for the cluster that was removed last"
        ))
    }

    /// Writes the note, with the dynamic configuration and the members of the removed cluster.
    ///
    /// # Errors
    /// If the store did not confirm the write.
    pub async fn announce(
        &self,
        store: &impl Backend,
        dynamic: Option<&Section>,
        members: &Addresses,
    ) -> Result<(), StoreError> {
        let intent = (Intent::KEY.to_owned(), json!(format::versioned(self)));
        let members =
            members.iter().filter_map(|(name, urls)| Some(addresses::note_of(name, urls.as_ref()?)));
        let put =
            |(key, value): (String, Value)| Write::Put(store.paths().note(&key), value.to_string().into());
        let writes =
            members.chain([intent]).map(put).chain(dynamic.map(|it| dynamic_config::write(store, it)));
        store.compare_and_swap(Vec::new(), writes.collect(), REQUEST_TIMEOUT).await.map(drop)
    }
}
