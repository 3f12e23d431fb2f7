//! Authentication: exchanges a user name and password for an etcd auth token.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, timeout};
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

use crate::error::malformed;
use crate::proto::etcdserverpb as pb;
use crate::{Endpoint, Error, User};
use pb::auth_client::AuthClient;

/// The time limit of a login. etcd's password check is deliberately slow: about 0.1 s on an idle host.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(7);

/// The minimum time between a login that succeeded or was rejected and the next one, unless etcd reports the
/// token as invalid. It protects etcd from repeated password checks.
const LOGIN_INTERVAL: Duration = Duration::from_secs(5);

/// etcd's messages for a token that is unknown, outdated or missing.
const INVALID_TOKEN: [&str; 3] =
    ["invalid auth token", "revision of auth store is old", "user name is empty"];

/// etcd's message for a missing permission. Older versions also use it for a watch with an invalid token.
const DENIED: &str = "permission denied";

/// A channel that adds the auth token, if there is one, to every request.
pub(crate) type Link = InterceptedService<Channel, Token>;

/// An etcd auth token; empty if authentication is not in use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Token(Option<AsciiMetadataValue>);

impl Token {
    pub(crate) fn on(&self, channel: Channel) -> Link {
        InterceptedService::new(channel, self.clone())
    }
}

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

/// A client's credentials and current token. The token is valid on all members.
#[derive(Debug)]
pub(crate) struct Login {
    user: Option<User>,
    state: Arc<Mutex<TokenState>>,
}

#[derive(Debug, Default)]
struct TokenState {
    /// The current token and the time at which it was issued.
    token: Option<(Token, Instant)>,
    /// The error and the time of the last rejected login.
    refused: Option<(Status, Instant)>,
    /// For each member, a lock that is held while it checks the password.
    checks: HashMap<Endpoint, Arc<tokio::sync::Mutex<()>>>,
}

impl TokenState {
    /// The result of an earlier login, if it makes a new one unnecessary.
    fn earlier(&self, expired: Option<&Token>) -> Option<Result<Token, Status>> {
        match self {
            TokenState { token: Some((token, _)), .. } if expired != Some(token) => Some(Ok(token.clone())),
            TokenState { refused: Some((reason, at)), .. } if at.elapsed() < LOGIN_INTERVAL => {
                Some(Err(reason.clone()))
            }
            TokenState { .. } => None,
        }
    }
}

impl Login {
    pub(crate) fn new(user: Option<User>) -> Login {
        Login { user, state: Arc::default() }
    }

    /// Returns the current token, or logs in to `member` over `channel` if there is none or it equals `expired`.
    ///
    /// The login runs as a separate task, so its token is kept for the next call even if this caller times
    /// out. Concurrent callers keep using the old token meanwhile.
    ///
    /// A member gets one login at a time. It completes a password check even if the caller has given up, so a login for every
    /// attempt would keep an overloaded member from finishing any of them in time.
    pub(crate) async fn token(
        &self,
        member: &Endpoint,
        channel: Channel,
        expired: Option<&Token>,
    ) -> Result<Token, Status> {
        let Some(user) = self.user.clone() else { return Ok(Token::default()) };
        let state = self.state.clone();
        if let Some(result) = lock(&state).earlier(expired) {
            return result;
        }
        let check = lock(&state).checks.entry(member.clone()).or_default().clone();
        let check = check.lock_owned().await;
        if let Some(result) = lock(&state).earlier(expired) {
            return result;
        }
        let login = tokio::spawn(async move {
            let new = timeout(LOGIN_TIMEOUT, log_in(channel, user)).await;
            let new = new.unwrap_or_else(|_| Err(Status::deadline_exceeded("authentication timed out")));
            let mut state = lock(&state);
            let now = Instant::now();
            match &new {
                Ok(token) => {
                    state.token = Some((token.clone(), now));
                    state.refused = None;
                }
                Err(reason) if rejects_credentials(reason) => state.refused = Some((reason.clone(), now)),
                Err(_) => {}
            }
            drop(check);
            new
        });
        login.await.unwrap_or_else(|error| Err(Status::internal(error.to_string())))
    }

    /// Whether etcd rejected the request for lack of a valid token, and credentials are configured.
    pub(crate) fn requires_token(&self, status: &Status) -> bool {
        self.user.is_some() && INVALID_TOKEN.iter().any(|words| status.message().contains(words))
    }

    /// Whether a new login could resolve this error. "Permission denied" with a freshly issued token is
    /// final.
    pub(crate) fn needs_new_token(&self, error: &Error) -> bool {
        let Error::Refused { message, .. } = error else { return false };
        let old = lock(&self.state).token.as_ref().is_none_or(|(_, since)| since.elapsed() > LOGIN_INTERVAL);
        self.user.is_some()
            && (INVALID_TOKEN.iter().any(|words| message.contains(words))
                || (old && message.contains(DENIED)))
    }
}

/// Whether a watch's cancel reason is a missing permission or an invalid token.
pub(crate) fn is_auth_failure(message: &str) -> bool {
    INVALID_TOKEN.iter().any(|words| message.contains(words)) || message.contains(DENIED)
}

/// Whether a login failed because of a wrong user name or password. Other failures, such as a leader change,
/// are transient, so the next request logs in again.
fn rejects_credentials(status: &Status) -> bool {
    status.message().contains("authentication failed")
}

fn lock(state: &Mutex<TokenState>) -> MutexGuard<'_, TokenState> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn log_in(channel: Channel, user: User) -> Result<Token, Status> {
    let request = pb::AuthenticateRequest { name: user.name, password: user.password };
    match AuthClient::new(channel).authenticate(request).await {
        Ok(response) => match response.into_inner().token.parse() {
            Ok(token) => Ok(Token(Some(token))),
            Err(_) => Err(malformed("an auth token that is not ASCII")),
        },
        Err(status) if status.message().contains("authentication is not enabled") => {
            tracing::warn!(
                "an etcd user is configured, but authentication is not enabled in etcd; continuing without it"
            );
            Ok(Token::default())
        }
        Err(status) => Err(status),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_wrong_credentials_delay_the_next_login() {
        let invalid =
            Status::invalid_argument("etcdserver: authentication failed, invalid user ID or password");
        assert!(rejects_credentials(&invalid));
        for transient in ["leader changed", "request timed out", "no leader", "too many requests"] {
            assert!(!rejects_credentials(&Status::unavailable(format!("etcdserver: {transient}"))));
        }
    }
}
