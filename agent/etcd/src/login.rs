//! Names and passwords, and the tokens that etcd gives for them.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::Error;
use crate::error::malformed;
use crate::proto::etcdserverpb as pb;
use pb::auth_client::AuthClient;

/// How long one login may take. etcd makes passwords costly to check, a tenth of a second on an idle host.
const LOGIN: Duration = Duration::from_secs(7);

/// What a refused login, or a token that was just given, says about the next one holds for so long. etcd's time is for
/// others, too.
const PAUSE: Duration = Duration::from_secs(5);

/// What etcd says, in words of its own, of a token that it doesn't know or no longer takes, or that is missing.
const OVER: [&str; 3] = ["invalid auth token", "revision of auth store is old", "user name is empty"];

/// What older versions say of such a token for a watch, and all of what isn't permitted.
const DENIED: &str = "permission denied";

/// A user of etcd's.
#[derive(Clone, PartialEq, Eq)]
pub struct User {
    /// Its name.
    pub name: String,
    /// Its password.
    pub password: String,
}

/// Without the password.
impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User").field("name", &self.name).finish_non_exhaustive()
    }
}

/// What requests go over: a channel, and a token if etcd wants one.
pub(crate) type Link = InterceptedService<Channel, Badge>;

/// The token that requests carry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Badge(Option<AsciiMetadataValue>);

impl Badge {
    pub(crate) fn on(&self, channel: Channel) -> Link {
        InterceptedService::new(channel, self.clone())
    }
}

impl Interceptor for Badge {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

/// The token of one client; all members know it.
#[derive(Debug)]
pub(crate) struct Login {
    user: Option<User>,
    known: Arc<Mutex<Known>>,
}

#[derive(Debug, Default)]
struct Known {
    /// The token in use, and since when.
    badge: Option<(Badge, Instant)>,
    /// Why the last login was refused, and when.
    refused: Option<(Status, Instant)>,
}

impl Login {
    pub(crate) fn new(user: Option<User>) -> Login {
        Login { user, known: Arc::default() }
    }

    /// The token in use, unless that is `over`. Then, or if there is none, the member at the other end of `channel` is asked
    /// for one; if that takes longer than the caller waits, it is there for the next. Others go on with the old one.
    pub(crate) async fn badge(&self, channel: Channel, over: Option<&Badge>) -> Result<Badge, Status> {
        let Some(user) = self.user.clone() else { return Ok(Badge::default()) };
        let known = self.known.clone();
        match &*held(&known) {
            Known { badge: Some((badge, _)), .. } if over != Some(badge) => return Ok(badge.clone()),
            Known { refused: Some((why, at)), .. } if at.elapsed() < PAUSE => return Err(why.clone()),
            Known { .. } => {}
        }
        let login = tokio::spawn(async move {
            let new = timeout(LOGIN, log_in(channel, user)).await;
            let new = new.unwrap_or_else(|_| Err(Status::deadline_exceeded("no answer to a login")));
            let (mut known, now) = (held(&known), Instant::now());
            match &new {
                Ok(badge) => *known = Known { badge: Some((badge.clone(), now)), refused: None },
                Err(why) if rejects_credentials(why) => known.refused = Some((why.clone(), now)),
                Err(_) => {}
            }
            new
        });
        login.await.unwrap_or_else(|error| Err(Status::internal(error.to_string())))
    }

    /// Whether etcd answers this only to whom it knows, and might know us.
    pub(crate) fn asks_for_one(&self, status: &Status) -> bool {
        self.user.is_some() && OVER.iter().any(|words| status.message().contains(words))
    }

    /// Whether this error means that it takes a new login. What isn't permitted with a token that was just given isn't
    /// permitted.
    pub(crate) fn is_over(&self, error: &Error) -> bool {
        let Error::Refused { message, .. } = error else { return false };
        let old = held(&self.known).badge.as_ref().is_none_or(|(_, since)| since.elapsed() > PAUSE);
        self.user.is_some()
            && (OVER.iter().any(|words| message.contains(words)) || (old && message.contains(DENIED)))
    }
}

/// Whether a watch was cancelled for want of a permission, or of a token that is still good.
pub(crate) fn forbids(message: &str) -> bool {
    OVER.iter().any(|words| message.contains(words)) || message.contains(DENIED)
}

/// Other failures of a login, such as a leader change, are transient: the next request must try again.
fn rejects_credentials(status: &Status) -> bool {
    status.message().contains("authentication failed")
}

fn held(known: &Mutex<Known>) -> MutexGuard<'_, Known> {
    known.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn log_in(channel: Channel, user: User) -> Result<Badge, Status> {
    let request = pb::AuthenticateRequest { name: user.name, password: user.password };
    match AuthClient::new(channel).authenticate(request).await {
        Ok(answer) => match answer.into_inner().token.parse() {
            Ok(token) => Ok(Badge(Some(token))),
            Err(_) => Err(malformed("a token that can't be sent")),
        },
        Err(status) if status.message().contains("authentication is not enabled") => {
            tracing::warn!("etcd asks nobody for a password: authentication is not enabled there");
            Ok(Badge::default())
        }
        Err(status) => Err(status),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_wrong_credentials_delay_the_next_login() {
        let wrong =
            Status::invalid_argument("etcdserver: authentication failed, invalid user ID or password");
        assert!(rejects_credentials(&wrong));
        for transient in ["leader changed", "request timed out", "no leader", "too many requests"] {
            assert!(!rejects_credentials(&Status::unavailable(format!("etcdserver: {transient}"))));
        }
    }
}
