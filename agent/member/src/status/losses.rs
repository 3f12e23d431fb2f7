//! What a switchover would lose. The leader examines that for each request, because a slot or a row may be only moments old.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::{Mutex, mpsc, oneshot};

/// The most requests that wait for an examination.
const WAITING_MAX: usize = 8;

/// The response to `POST /losses`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SwitchoverLosses {
    /// The unlogged tables that are not empty, in the form `public.cache in database app`.
    pub unlogged_tables: Vec<String>,
    /// The logical slots that a new leader must have.
    pub logical_slots: BTreeSet<String>,
    /// The physical slots that a new leader must have.
    pub physical_slots: BTreeSet<String>,
    /// For each standby that has answered, the slots of which it has a ready copy.
    pub copies: BTreeMap<String, BTreeSet<String>>,
}

impl SwitchoverLosses {
    /// The slots that a switchover to `standby` would lose.
    pub fn lacking(&self, standby: &str) -> Vec<&str> {
        let has_copy = |slot: &&String| self.copies.get(standby).is_some_and(|copies| copies.contains(*slot));
        let slots = self.logical_slots.union(&self.physical_slots);
        slots.filter(|slot| !has_copy(slot)).map(String::as_str).collect()
    }
}

/// Takes the result of an examination, or the reason why it has failed.
pub type Requester = oneshot::Sender<Result<SwitchoverLosses, String>>;

/// The channel to the task that examines the server. Clones refer to the same channel.
#[derive(Clone)]
pub struct Examiner {
    sender: mpsc::Sender<Requester>,
    receiver: Arc<Mutex<mpsc::Receiver<Requester>>>,
}

impl Default for Examiner {
    fn default() -> Examiner {
        let (sender, receiver) = mpsc::channel(WAITING_MAX);
        Examiner { sender, receiver: Arc::new(Mutex::new(receiver)) }
    }
}

impl Examiner {
    /// Has the server examined. The caller must limit the time, because the disk may hang.
    ///
    /// # Errors
    /// If the examination fails.
    pub async fn examine(&self) -> Result<SwitchoverLosses, String> {
        const EXITING: &str = "the agent is about to exit";
        let (requester, result) = oneshot::channel();
        self.sender.send(requester).await.map_err(|_| EXITING)?;
        result.await.map_err(|_| EXITING)?
    }

    /// Waits for the next request.
    pub async fn next_request(&self) -> Option<Requester> {
        self.receiver.lock().await.recv().await
    }
}
