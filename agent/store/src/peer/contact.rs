//! Contacts the agent and PostgreSQL of every member, before a command that can discard data.
//!
//! Only a refused connection shows that a program is stopped. A timeout or an unknown address shows nothing.

use crate::records::addresses::Addresses;
use futures_util::future::join_all;
use primacy_core::Position;
use primacy_member::http;
use primacy_member::settings::{Address, Endpoint, Settings};
use primacy_member::status::MemberStatus;
use primacy_member::status::member::Identity;
use primacy_member::status::routing::MemberUrls;
use serde::Deserialize as _;
use serde_json::Value;
use std::fmt;
use std::io::ErrorKind;
use std::time::Duration;
use tokio::time::timeout;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const STATUS_TIMEOUT: Duration = Duration::from_secs(4);

/// The result of a connection attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Port {
    /// The connection was accepted.
    Open,
    /// The host has refused the connection, so nothing listens there.
    Closed,
    /// The reason why neither is known.
    Unknown(String),
}

impl Port {
    /// Connects to `address`. No request is sent, so TLS or authentication settings cannot hide a running program.
    pub async fn probe(address: &Address) -> Port {
        match primacy_net::connect_within(&address.host, address.port, CONNECT_TIMEOUT).await {
            Ok(_) => Port::Open,
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => Port::Closed,
            Err(error) => Port::Unknown(format!("{address}: {error}")),
        }
    }
}

/// What one member has answered.
#[derive(Clone, Debug)]
pub struct Contact {
    /// The member's name.
    pub name: String,
    /// The port of its REST API.
    pub agent: Port,
    /// The port of its PostgreSQL.
    pub postgres: Port,
    /// Its `GET /patroni` document; null if its agent has sent none.
    pub status: Value,
}

impl Contact {
    /// Contacts one member.
    pub async fn ask(settings: &Settings, name: String, urls: Option<MemberUrls>) -> Contact {
        let endpoint = |url: fn(&MemberUrls) -> &String| Endpoint::from_url(url(urls.as_ref()?));
        let api = endpoint(|urls| &urls.api_url);
        let server = endpoint(|urls| &urls.conn_url);
        let probe = async |endpoint: &Option<Endpoint>| match endpoint {
            Some(endpoint) => Port::probe(&endpoint.address).await,
            None => Port::Unknown("its address is not known".to_owned()),
        };
        let status =
            async { timeout(STATUS_TIMEOUT, http::status(&settings.rest, api.as_ref()?)).await.ok()? };
        let (agent, postgres, status) = tokio::join!(probe(&api), probe(&server), status);
        let report = status.as_ref().and_then(MemberStatus::from_json);
        if let Some(Identity { scope, name: other, .. }) = report.as_ref().map(|report| &report.patroni)
            && !other.is_empty()
            && (scope, other) != (&settings.scope, &name)
        {
            let port = Port::Unknown(format!("its last address now belongs to {other} of cluster {scope}"));
            return Contact { name, agent: port.clone(), postgres: port, status: Value::Null };
        }
        Contact { name, agent, postgres, status: report.and(status).unwrap_or_default() }
    }

    /// Whether its agent or its PostgreSQL accepts connections.
    pub fn is_running(&self) -> bool {
        self.agent == Port::Open || self.postgres == Port::Open
    }

    /// Whether its host has refused the connections to both the agent and PostgreSQL.
    pub fn is_stopped(&self) -> bool {
        self.agent == Port::Closed && self.postgres == Port::Closed
    }

    /// Its `GET /patroni` document as a struct, if its agent has sent one.
    pub fn report(&self) -> Option<MemberStatus> {
        MemberStatus::deserialize(&self.status).ok()
    }

    /// Whether its agent reports that it is the primary.
    pub fn is_primary(&self) -> bool {
        self.report().is_some_and(|status| matches!(status.role.as_str(), "primary" | "master"))
    }

    /// The system identifier of its data, as its agent reports it.
    pub fn system(&self) -> Option<&str> {
        self.status["database_system_identifier"].as_str()
    }

    /// The end of its WAL, as its agent reports it.
    pub fn position(&self) -> Option<Position> {
        self.report()?.position()
    }

    /// The state of its PostgreSQL, as its agent reports it.
    pub fn state(&self) -> Option<&str> {
        self.status["state"].as_str()
    }
}

impl fmt::Display for Contact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.name)?;
        if let Some(MemberStatus { role, state, .. }) = self.report() {
            write!(f, "reached; {role}, {state}")?;
            return self.position().map_or(Ok(()), |end| write!(f, ", WAL ends at {end}"));
        }
        let state = |port: &Port| match port {
            Port::Open => "running".to_owned(),
            Port::Closed => "stopped".to_owned(),
            Port::Unknown(why) => format!("not reached ({why})"),
        };
        match (&self.agent, &self.postgres) {
            (Port::Unknown(why), Port::Unknown(_)) => write!(f, "not reached ({why}); it may be running"),
            (agent, postgres) => {
                write!(f, "agent {}, PostgreSQL {}; WAL position unknown", state(agent), state(postgres))
            }
        }
    }
}

/// The answers of several members, ordered by name. Displays as one line for each.
#[derive(Clone, Debug, Default)]
pub struct Contacts(pub Vec<Contact>);

impl Contacts {
    /// Contacts all `members` at once.
    pub async fn ask(settings: &Settings, members: Addresses) -> Contacts {
        Contacts(join_all(members.into_iter().map(|(name, urls)| Contact::ask(settings, name, urls))).await)
    }

    /// The answer of one member.
    pub fn get(&self, name: &str) -> Option<&Contact> {
        self.0.iter().find(|member| member.name == name)
    }

    /// The members whose WAL is not known, because their agent has not reported it.
    pub fn without_position(&self) -> Vec<&str> {
        self.0
            .iter()
            .filter(|member| member.position().is_none())
            .map(|member| member.name.as_str())
            .collect()
    }

    /// Checks that no member accepts connections.
    ///
    /// # Errors
    /// Names the first member that does.
    pub fn require_none_running(&self) -> Result<(), String> {
        let Some(member) = self.0.iter().find(|member| member.is_running()) else { return Ok(()) };
        Err(match member.agent {
            Port::Open => format!("the agent of {} is running; stop all agents first", member.name),
            Port::Closed | Port::Unknown(_) => {
                format!("PostgreSQL on {} is running; stop it on all members first", member.name)
            }
        })
    }

    /// Checks that every member is stopped. A member that was not reached passes only if it is in `excluded`, the names
    /// that the operator has given with `--exclude`.
    ///
    /// # Errors
    /// Names a running member, or all that were not reached, and the remedy.
    pub fn require_stopped(&self, excluded: &[String]) -> Result<(), String> {
        self.require_none_running()?;
        let unknown = self.0.iter().filter(|member| !member.is_stopped() && !excluded.contains(&member.name));
        let names: Vec<_> = unknown.map(|member| member.name.as_str()).collect();
        if names.is_empty() {
            return Ok(());
        }
        Err(format!(
            "could not verify that the agent and PostgreSQL are stopped on {}. If a host is off and stays off, confirm \
             that with --exclude {}",
            names.join(", "),
            names.join(" --exclude ")
        ))
    }
}

impl fmt::Display for Contacts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("No other member is known, so none was checked.");
        }
        f.write_str("Members:")?;
        let line = |member: &Contact| primacy_member::host::escape::printable(&member.to_string());
        self.0.iter().try_for_each(|member| write!(f, "\n  {}", line(member)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use tokio::net::{TcpListener, TcpSocket};

    fn contact(name: &str, agent: Port, postgres: Port) -> Contact {
        Contact { name: name.to_owned(), agent, postgres, status: Value::Null }
    }

    #[tokio::test]
    async fn a_server_without_its_agent_is_running() {
        let file = "scope: x\nname: a\nrestapi: {listen: '127.0.0.1:8008'}\netcd3: {host: '127.0.0.1'}\npostgresql:\n  \
                    listen: 127.0.0.1:5432\n  data_dir: /data\n";
        let server = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let closed = TcpSocket::new_v4().expect("a socket");
        closed.bind(([127, 0, 0, 1], 0).into()).expect("a port");
        let urls = MemberUrls {
            api_url: format!("http://{}/patroni", closed.local_addr().expect("an address")),
            conn_url: format!("postgres://{}/", server.local_addr().expect("an address")),
        };
        let members = [("b".to_owned(), Some(urls)), ("c".to_owned(), None)].into();
        let found = Contacts::ask(&Settings::parse(file).expect("a valid file"), members).await;
        assert_eq!(
            found.to_string(),
            "Members:\n  b: agent stopped, PostgreSQL running; WAL position unknown\n  \
             c: not reached (its address is not known); it may be running"
        );
    }

    #[test]
    fn exclude_covers_only_members_that_were_not_reached() {
        let unknown = || Port::Unknown("timed out".to_owned());
        let check = |agent, postgres, excluded: &[String]| {
            Contacts(vec![contact("b", agent, postgres)]).require_stopped(excluded)
        };
        let excluded = ["b".to_owned()];
        assert_eq!(check(Port::Closed, Port::Closed, &[]), Ok(()));
        assert!(check(Port::Closed, unknown(), &[]).expect_err("a refusal").ends_with("--exclude b"));
        assert_eq!(check(unknown(), unknown(), &excluded), Ok(()));
        assert!(check(unknown(), Port::Open, &excluded).expect_err("a refusal").contains("PostgreSQL on b"));
        assert!(check(Port::Open, Port::Closed, &excluded).expect_err("a refusal").contains("agent of b"));
    }

    #[test]
    fn reports_the_role_and_the_end_of_the_wal() {
        let xlog = json!({"received_location": 32, "replayed_location": 16});
        let status = json!({"role": "replica", "state": "running", "timeline": 3, "xlog": xlog});
        let member = Contact { status, ..contact("b", Port::Open, Port::Open) };
        assert_eq!(member.to_string(), "b: reached; replica, running, WAL ends at 0/20 on timeline 3");
    }
}
