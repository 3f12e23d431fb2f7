//! The note that a cluster is to be restored from a backup, so that no member runs `initdb` in the meantime.

use super::addresses::{self, Addresses};
use super::dynamic_config;
use crate::backend::{Backend, StoreError, Write};
use primacy_core::{Epoch, Position, SystemId};
use primacy_member::settings::Section;
use primacy_member::status::Notes;
use primacy_os::format;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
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

/// The note with the times at which clusters were replaced by restores.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Removals {
    /// By the last timeline of each cluster. Releases up to 0.2.0 recorded no time.
    removed_at: BTreeMap<u32, String>,
}

impl Removals {
    const KEY: &str = "bootstrap/removals";

    /// The note among `notes`; empty if there is none.
    pub fn find(notes: &Notes) -> Removals {
        notes.get(Removals::KEY).and_then(|note| Removals::deserialize(note).ok()).unwrap_or_default()
    }

    /// Records that the cluster on `timeline` has ended by now, unless an earlier time is known.
    pub fn record(&mut self, timeline: Epoch) {
        let now = jiff::Timestamp::now().strftime("%Y-%m-%d %H:%M:%S+00");
        self.removed_at.entry(timeline.0).or_insert_with(|| now.to_string());
    }

    /// The note's key and value.
    pub fn note(&self) -> (String, Value) {
        (Removals::KEY.to_owned(), json!(format::versioned(self)))
    }

    /// The choice that an operator must make if a backup on timeline `backup` leads to several histories.
    pub fn timeline_choice(&self, intent: &Intent, backup: Epoch) -> Option<String> {
        let timelines: BTreeSet<_> = intent.abandoned.iter().copied().chain([intent.elected?.1]).collect();
        let mut choices = Vec::new();
        let mut from = String::new();
        for timeline in timelines {
            let until = self.removed_at.get(&timeline.0).map_or("an unrecorded time", String::as_str);
            choices.extend((timeline >= backup).then(|| format!("{timeline} ({from}until {until})")));
            from = format!("from {until} ");
        }
        let older = match intent.abandoned.iter().any(|timeline| *timeline < backup) {
            true => "; for an earlier target, restore an older backup",
            false => "",
        };
        let request = "set recovery_target_timeline in the method's recovery_conf to the timeline";
        (choices.len() > 1)
            .then(|| format!("{request} whose period contains the target: {}{older}", choices.join(", ")))
    }
}

impl Intent {
    /// The key below `primacy/`.
    pub const KEY: &str = "bootstrap/method";

    /// The note among `notes`, which stays after the restore.
    pub fn find(notes: &Notes) -> Option<Intent> {
        Intent::deserialize(notes.get(Intent::KEY)?).ok()
    }

    /// The choice that an operator must make if a backup on `timeline` leads to several histories, without their dates.
    pub fn timeline_choice(&self, timeline: Epoch) -> Option<String> {
        Removals::default().timeline_choice(self, timeline)
    }

    /// Writes the note, with the dynamic configuration, the members of the removed cluster and `removals`, in one transaction.
    ///
    /// # Errors
    /// If the store did not confirm the write.
    pub async fn announce(
        &self,
        store: &impl Backend,
        dynamic: Option<&Section>,
        members: &Addresses,
        removals: &Removals,
    ) -> Result<(), StoreError> {
        let intent = (Intent::KEY.to_owned(), json!(format::versioned(self)));
        let members =
            members.iter().filter_map(|(name, urls)| Some(addresses::note_of(name, urls.as_ref()?)));
        let put =
            |(key, value): (String, Value)| Write::Put(store.paths().note(&key), value.to_string().into());
        let writes = members
            .chain([intent, removals.note()])
            .map(put)
            .chain(dynamic.map(|it| dynamic_config::write(store, it)));
        store.compare_and_swap(Vec::new(), writes.collect(), REQUEST_TIMEOUT).await.map(drop)
    }
}
