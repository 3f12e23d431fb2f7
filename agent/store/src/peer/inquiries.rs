//! Puts the core's questions to other members.

use super::client::PeerClient;
use super::{failsafe, leader_probe, successor};
use crate::records::directory::Directory;
use primacy_core::inquiry::{Answer, Inquiry, Question};
use primacy_core::{Name, Span};
use primacy_member::host::clock::now;
use primacy_member::log::rate_limit::LogRateLimiter;
use primacy_member::settings::STORE;
use std::cell::RefCell;
use std::collections::BTreeMap;

/// The other members of the cluster.
pub struct Peers {
    client: PeerClient,
    directory: Directory,
    /// Limits the warnings about each member that gives no failsafe grant.
    warnings: RefCell<BTreeMap<Name, LogRateLimiter>>,
}

impl Peers {
    /// Reaches the members at their last addresses in `directory`.
    pub fn new(client: PeerClient, directory: Directory) -> Peers {
        Peers { client, directory, warnings: RefCell::default() }
    }

    /// Sends one request, and waits for its answer until the inquiry's timeout.
    pub async fn ask(&self, inquiry: &Inquiry) -> Answer {
        let Some(name) = inquiry.question.peer() else { return Answer::Unknown };
        let Some(member) = self.directory.get().last_seen.get(name.as_str()).cloned() else {
            return Answer::Unknown;
        };
        let post = async |epoch, nonce, ttl, end, release| {
            let Some(endpoint) = member.api_endpoint() else { return Answer::Unknown };
            let scope = self.client.scope.clone();
            let request = failsafe::Request { scope, member: name.clone(), epoch, nonce, ttl, end };
            let body = failsafe::Body { request, release };
            self.log_grant(name, failsafe::ask(&self.client, &endpoint, &body, inquiry.timeout).await)
        };
        match inquiry.question {
            Question::Liveness(..) => leader_probe::probe(&member, inquiry.timeout).await,
            Question::Candidacy(_) => successor::query(&self.client, name, &member, inquiry.timeout)
                .await
                .or_else(|| self.directory.get().members.get(name.as_str()).map(successor::registered))
                .unwrap_or(Answer::Unknown),
            Question::StoreAccess(_) => successor::store_access(&self.client, name, &member, inquiry.timeout)
                .await
                .map_or(Answer::Unknown, Answer::StoreAccess),
            Question::WalEnd(_) => successor::wal_end(&self.client, name, &member, inquiry.timeout)
                .await
                .unwrap_or(Answer::Unknown),
            Question::Grant { epoch, nonce, ttl, end, .. } => post(epoch, nonce, ttl, end, None).await,
            Question::Release(_, ref it) => {
                post(it.epoch, it.nonce, Span::ZERO, it.released.end.unwrap_or_default(), Some(it.clone()))
                    .await
            }
            _ => Answer::Unknown,
        }
    }

    fn log_grant(&self, member: &Name, result: Result<(), String>) -> Answer {
        let mut warnings = self.warnings.borrow_mut();
        let Err(why) = result else {
            warnings.remove(member);
            return Answer::Granted;
        };
        if warnings.entry(member.clone()).or_default().is_due(now(), &why).is_some() {
            tracing::warn!(%member, %why, "{STORE} is unreachable and {member} gave no failsafe grant; retrying");
        }
        Answer::Unknown
    }
}
