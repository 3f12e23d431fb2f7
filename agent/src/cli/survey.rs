//! Reads the members' state from the store or, if that is unreachable, from the agents themselves.

use super::cluster::read_cluster;
use super::failure::{Code, Failure};
use super::offline::Terminal;
use super::terminal::notify;
use futures_util::future::join_all;
use http_body_util::BodyExt as _;
use primacy_features::offline::Operator;
use primacy_member::http;
use primacy_member::settings::{Endpoint, Rest, Settings};
use primacy_member::status::member::Wal;
use primacy_os::format;
use primacy_store::peer::contact::Contacts;
use primacy_store::records::addresses;
use primacy_store::records::directory::{Contents, Member};
use primacy_store::records::member_key::field;
use primacy_store::records::snapshot::Snapshot;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

const AGENT_TIMEOUT: Duration = Duration::from_secs(3);

/// The longest that a lost leader delays a command.
const LEADER_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of a member whose agent did not answer.
pub(super) const NO_ANSWER: &str = "no answer";

/// The state of a cluster.
pub(super) struct Survey {
    /// Without the store it has only the members, and the leader if that has answered as the primary.
    pub snapshot: Snapshot,
    /// Whether the agents were asked because the store is unreachable.
    pub from_agents: bool,
}

/// The REST endpoints that the last command saw, kept in the user's cache directory.
#[derive(Default, Serialize, Deserialize)]
struct Cache {
    agents: BTreeSet<String>,
}

/// Reads the cluster. Without the store, the search for agents starts at `given`, at the member of the configuration and
/// at the cached endpoints.
pub(super) async fn read(settings: &Settings, given: &[Endpoint]) -> Result<Survey, Failure> {
    let why = match read_cluster(settings).await {
        Ok(mut snapshot) => {
            add_cut_off_leader(settings, &mut snapshot).await;
            remember(settings, &snapshot);
            return Ok(Survey { snapshot, from_agents: false });
        }
        Err(Failure(Code::Unreachable, why)) => why,
        Err(other) => return Err(other),
    };
    let cached =
        cache_path(settings).and_then(|path| format::decode::<Cache>(&std::fs::read(path).ok()?).ok());
    let cached = cached.unwrap_or_default().agents.into_iter().filter_map(|text| text.parse().ok());
    let seeds = given.iter().cloned().chain(settings.own_endpoint()).chain(cached).collect();
    let snapshot = ask_agents(settings, seeds).await;
    if snapshot.contents.members.values().all(|member| member.state == NO_ANSWER) {
        return Err(Failure(
            Code::Unreachable,
            format!("{why}; no agent answered either; name one with --agent"),
        ));
    }
    notify(&format!("primacy: {why}; asking the agents instead"));
    Ok(Survey { snapshot, from_agents: true })
}

/// Adds a leader whose keys have expired, if it answers as the leader at its saved address. Failsafe mode keeps such a leader.
pub(super) async fn add_cut_off_leader(settings: &Settings, stored: &mut Snapshot) {
    let Some(lease) = stored.view.lease.as_ref().filter(|lease| lease.released.is_none()) else { return };
    let name = lease.holder.to_string();
    if stored.contents.leader.is_some() && stored.contents.members.contains_key(&name) {
        return;
    }
    let Some(Some(urls)) = addresses::in_store(&stored.contents, &stored.view).remove(&name) else { return };
    let member = Member { conn_url: urls.conn_url, api_url: urls.api_url, ..Member::default() };
    let Some(endpoint) = member.api_endpoint() else { return };
    let answer = tokio::time::timeout(LEADER_TIMEOUT, get(&settings.rest, &endpoint, "/leader")).await;
    let found = snapshot(&settings.scope, vec![(name, member, answer.ok().flatten())]);
    if found.contents.leader.is_some() {
        stored.contents.leader = found.contents.leader;
        stored.wal_end = found.wal_end;
        stored.contents.members.extend(found.contents.members);
    }
}

/// Whether the leader has answered that it runs in failsafe mode.
pub(super) fn is_leader_cut_off(contents: &Contents) -> bool {
    let leader = contents.leader_name().and_then(|name| contents.members.get(name));
    leader.is_some_and(|it| it.is_set(field::FAILSAFE_MODE_IS_ACTIVE))
}

/// Contacts the agent and PostgreSQL of every member that `snapshot` or this host knows, apart from `except`, and prints
/// what each has answered. Without a store, pass an empty snapshot.
pub(super) async fn contact_members(
    settings: &Settings,
    snapshot: &Snapshot,
    except: Option<&str>,
) -> Contacts {
    <dyn Operator>::contact_all(&Terminal, settings, snapshot, except).await
}

async fn ask_agents(settings: &Settings, seeds: BTreeSet<Endpoint>) -> Snapshot {
    let mut known = BTreeMap::new();
    let clusters = join_all(seeds.iter().map(|seed| get(&settings.rest, seed, "/cluster"))).await;
    for (_, cluster) in clusters.iter().flatten() {
        // An address may belong to another cluster by now.
        let members = cluster["members"].as_array().filter(|_| cluster["scope"] == *settings.scope);
        known.extend(members.into_iter().flatten().filter_map(name_and_urls));
    }
    // An agent that has started during the outage knows no members, not even itself.
    if settings.own_endpoint().is_some() && !settings.witness {
        let conn_url = format!("postgres://{}/", settings.postgres.connect);
        let api_url = settings.rest.url("/patroni");
        known.entry(settings.name.to_string()).or_insert(Member { conn_url, api_url, ..Member::default() });
    }
    let ask = async |(name, member): (String, Member)| {
        let answer = match member.api_endpoint() {
            Some(endpoint) => get(&settings.rest, &endpoint, "/leader").await,
            None => None,
        };
        (name, member, answer)
    };
    snapshot(&settings.scope, join_all(known.into_iter().map(ask)).await)
}

/// Takes only the name and the addresses of a member in `GET /cluster`, because the rest is as old as the outage.
fn name_and_urls(member: &Value) -> Option<(String, Member)> {
    let host = member["host"].as_str()?;
    let port = member["port"].as_u64()?;
    let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
    let conn_url = format!("postgres://{host}:{port}/");
    let api_url = member["api_url"].as_str()?.to_owned();
    Some((member["name"].as_str()?.to_owned(), Member { conn_url, api_url, ..Member::default() }))
}

/// Whether a request returned 200, and its body.
type Answer = (bool, Value);

/// Combines the members' answers to `GET /leader`, which only a primary or a standby leader with a valid lease passes.
fn snapshot(scope: &str, answers: Vec<(String, Member, Option<Answer>)>) -> Snapshot {
    let mut snapshot = Snapshot::default();
    let mut primaries = Vec::new();
    for (name, mut member, answer) in answers {
        let is_own =
            |(_, status): &Answer| status["patroni"]["scope"] == scope && status["patroni"]["name"] == *name;
        let (is_primary, status) = answer.filter(is_own).unwrap_or_default();
        member.state = status["state"].as_str().unwrap_or(NO_ANSWER).to_owned();
        member.role = status["role"].as_str().unwrap_or_default().to_owned();
        member.more = status.as_object().cloned().unwrap_or_default();
        let wal = Wal::deserialize(&status["xlog"]).unwrap_or_default();
        member.set(field::RECEIVE_LSN, wal.received_location);
        member.set(field::REPLAY_LSN, wal.replayed_location);
        if is_primary {
            snapshot.wal_end = wal.location.or(wal.received_location).unwrap_or_default();
            primaries.push(name.clone());
        }
        snapshot.contents.members.insert(name, member);
    }
    // Two members can both answer as the primary if the role moved between their answers.
    snapshot.contents.leader = primaries.pop().filter(|_| primaries.is_empty()).map(|name| (name, None));
    snapshot
}

async fn get(rest: &Rest, endpoint: &Endpoint, path: &str) -> Option<Answer> {
    let request = async {
        let response = http::get_as_operator(rest, endpoint, path).await.ok()?;
        let passed = response.status() == 200;
        Some((passed, serde_json::from_slice(&response.into_body().collect().await.ok()?.to_bytes()).ok()?))
    };
    tokio::time::timeout(AGENT_TIMEOUT, request).await.ok()?
}

/// The file is named after the store too, because test and production clusters often have the same name.
fn cache_path(settings: &Settings) -> Option<PathBuf> {
    let configured = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|dir| dir.is_absolute());
    let dir = configured.or_else(|| Some(std::env::home_dir()?.join(".cache")))?;
    // With `sudo`, `HOME` can be another user's.
    let owner = dir.ancestors().find_map(|dir| dir.metadata().ok())?.uid();
    let store = settings.store.srv.iter().map(|srv| format!("{}{:?}", srv.domain, srv.suffix));
    let identity: Vec<_> =
        store.chain(settings.store.endpoints.clone()).chain([settings.prefix.clone()]).collect();
    let hash = ring::digest::digest(&ring::digest::SHA256, identity.join("\n").as_bytes());
    let name: String = hash.as_ref()[..8].iter().map(|byte| format!("{byte:02x}")).collect();
    (owner == rustix::process::geteuid().as_raw()).then(|| dir.join(format!("primacy/agents-{name}.json")))
}

/// Updates the cache. A failure only loses the fallback, so it is not reported.
fn remember(settings: &Settings, snapshot: &Snapshot) {
    let endpoints = snapshot.contents.members.values().filter_map(Member::api_endpoint);
    let cache = Cache { agents: endpoints.map(|endpoint| endpoint.to_string()).collect() };
    if let (Some(path), Ok(content)) = (cache_path(settings), format::encode(&cache))
        && !cache.agents.is_empty()
        && !std::fs::read(&path).is_ok_and(|old| old == content)
        && path.parent().is_some_and(|dir| std::fs::create_dir_all(dir).is_ok())
    {
        let _ = primacy_os::files::replace(&path, &content);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_members_own_answer_makes_it_the_leader() {
        let answer = |is_primary, scope: &str, name: &str| {
            Some((
                is_primary,
                json!({"state": "running", "role": "primary", "patroni": {"scope": scope, "name": name}}),
            ))
        };
        let leader = |a, b| {
            let answers =
                [("a", a), ("b", b)].map(|(name, answer)| (name.to_owned(), Member::default(), answer));
            snapshot("x", answers.into()).contents.leader.map(|(name, _)| name)
        };
        assert_eq!(leader(None, answer(true, "x", "b")).as_deref(), Some("b"));
        assert_eq!(leader(None, answer(false, "x", "b")), None);
        assert_eq!(leader(answer(true, "other", "a"), answer(true, "x", "c")), None);
        assert_eq!(leader(answer(true, "x", "a"), answer(true, "x", "b")), None);
    }
}
