//! The person or script that runs a command, and the steps that the commands share.

use crate::command::access::store_client;
use crate::command::failure::Failure;
use primacy_core::store::Record;
use primacy_member::settings::Settings;
use primacy_store::peer::contact::Contacts;
use primacy_store::records::addresses::{self, Addresses};
use primacy_store::records::snapshot::Snapshot;

/// Receives a command's messages, and answers its questions.
pub trait Operator {
    /// Shows a warning or a step.
    fn notify(&self, text: &str);
    /// Shows a result.
    fn print(&self, text: &str) -> Result<(), Failure>;
    /// Fails without consent to the loss that `warning` describes. `accept_loss` gives that in advance.
    fn confirm_loss(&self, accept_loss: bool, warning: &str, question: &str) -> Result<(), Failure>;
    /// The answer to `question`; `None` if nobody can be asked.
    fn prompt(&self, question: &str) -> Option<String>;
}

impl dyn Operator + '_ {
    /// Contacts the agent and PostgreSQL of `members`, and shows what each has answered.
    pub async fn contact(&self, settings: &Settings, members: Addresses) -> Contacts {
        let contacts = Contacts::ask(settings, members).await;
        self.notify(&contacts.to_string());
        contacts
    }

    /// The same for every member that `snapshot` or this host knows, apart from `except`. Without a store, pass an empty snapshot.
    pub async fn contact_all(
        &self,
        settings: &Settings,
        snapshot: &Snapshot,
        except: Option<&str>,
    ) -> Contacts {
        let mut members = addresses::known(settings, &snapshot.contents, &snapshot.view);
        members.retain(|name, _| Some(name.as_str()) != except);
        self.contact(settings, members).await
    }
}

/// Writes `records` atomically, unless one of their keys has changed since `snapshot` was read.
pub(super) async fn write_records(
    settings: &Settings,
    snapshot: &Snapshot,
    records: &[Record],
) -> Result<(), Failure> {
    if snapshot.write_records(&store_client(settings)?, records).await.map_err(Failure::write_failed)? {
        return Ok(());
    }
    Err(Failure::not_done(
        "the cluster's records changed meanwhile, so nothing was written; stop all agents and retry",
    ))
}
