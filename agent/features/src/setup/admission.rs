//! The running member's side of a join: checks the token and the name, and makes the offer.

use super::document;
use super::protocol::{Hello, Offer, Ports, Request};
use crate::backup::secrets::Secrets;
use crate::credentials::pki::{Authority, Token, revocation};
use crate::credentials::rotation::state::State;
use crate::managed_etcd;
use jiff::Timestamp;
use primacy_instance::preflight;
use primacy_member::settings::{Settings, Source, is_member_name};
use primacy_os::spawn_blocking;
use primacy_store::StoreClient;
use primacy_store::backends::etcd::{EtcdMember, etcd_health};
use primacy_store::peer::contact::Contacts;
use primacy_store::records::hosts::{self, Claim};
use primacy_store::records::snapshot::Snapshot;
use primacy_store::records::{addresses, sites};
use std::collections::BTreeSet;
use std::fmt::Display;

/// Why a host is not admitted. The texts are shown to its operator.
pub enum Denial {
    /// The cluster has no CA.
    NotOffered,
    /// The token is invalid.
    Token(String),
    /// The request conflicts with the cluster's members or settings.
    Conflict(String),
    /// This member cannot decide at present.
    Unavailable(String),
}

fn unavailable(error: impl Display) -> Denial {
    Denial::Unavailable(format!("{error:#}"))
}

fn store_failed(error: impl Display) -> Denial {
    Denial::Unavailable(format!(
        "it cannot use etcd: {error}; check etcd's quorum with `primacy etcd status`"
    ))
}

async fn authority(settings: &Settings) -> Result<Authority, Denial> {
    // Without TLS, the offer would cross the network in clear text.
    let pki = settings.pki.clone().filter(|_| settings.rest.tls.is_some()).ok_or(Denial::NotOffered)?;
    let loaded = spawn_blocking(move || Authority::load(&pki.dir)).await.map_err(unavailable)?;
    // The client is not authenticated yet, so only the log gets the details.
    loaded.map_err(|error| {
        if primacy_member::log::rate_limit::is_due("join") {
            tracing::error!("could not serve a join: {error:#}");
        }
        unavailable("it cannot read the cluster CA; see its log")
    })
}

/// Answers `GET /join`.
///
/// # Errors
/// If the cluster has no usable CA.
pub async fn hello(settings: &Settings) -> Result<Hello, Denial> {
    let ca = authority(settings).await?.certificate_pem().to_owned();
    Ok(Hello { ca, time: Timestamp::now(), rest_port: settings.rest.connect.port })
}

/// Checks the token's signature and expiry, which needs no request to etcd.
///
/// # Errors
/// If the token is invalid.
pub async fn authenticate(settings: &Settings, request: &Request) -> Result<(Authority, Token), Denial> {
    let authority = authority(settings).await?;
    let token = Token::parse(&request.token)
        .and_then(|token| token.verify(&authority, Timestamp::now()).map(|()| token));
    Ok((authority, token.map_err(bad_token)?))
}

/// Like [`authenticate`], for the token of `primacy setup-proxy --pooler`.
pub async fn authenticate_pooler(settings: &Settings, token: &str) -> Result<Token, Denial> {
    let authority = authority(settings).await?;
    let refused = |why| Denial::Token(format!("{why}"));
    let token = Token::parse(token).map_err(refused)?;
    token.verify_for_pooler(&authority, Timestamp::now()).map_err(refused)?;
    Ok(token)
}

/// Refuses a revoked token.
pub async fn check_revocation(settings: &Settings, store: &StoreClient, token: &Token) -> Result<(), Denial> {
    let dir = &settings.pki.as_ref().ok_or(Denial::NotOffered)?.dir;
    if token.is_revoked(revocation::current(store, dir).await.map_err(unavailable)?) {
        return Err(Denial::Token("the token has been revoked".to_owned()));
    }
    Ok(())
}

fn bad_token(why: impl Display) -> Denial {
    Denial::Token(format!("{why}; `primacy token` on a member prints a new one"))
}

/// Answers an [authenticated](authenticate) `POST /join`.
///
/// # Errors
/// If the token is revoked or the name is taken, or etcd or the configuration file cannot be read.
pub async fn admit(
    (settings, source, store): (&Settings, &Source, &StoreClient),
    (authority, token): (Authority, Token),
    request: &Request,
) -> Result<Offer, Denial> {
    let dir = settings.pki.as_ref().ok_or(Denial::NotOffered)?.dir.clone();
    match check_revocation(settings, store, &token).await {
        Err(Denial::Token(why)) => return Err(bad_token(why)),
        result => result?,
    }
    if spawn_blocking(move || State::load(&dir))
        .await
        .map_err(unavailable)?
        .map_err(unavailable)?
        .is_switching()
    {
        return Err(unavailable("its credentials are being replaced; finish `primacy rotate` first"));
    }
    let managed = settings.store.managed.as_ref();
    if request.witness && managed.is_none() {
        return Err(Denial::Conflict(
            "a witness only runs etcd, and this cluster uses an external store".to_owned(),
        ));
    }
    let etcd = if managed.is_some() {
        etcd_health(settings).await.map_err(store_failed)?.members
    } else {
        Vec::new()
    };
    let (claim, revision) = hosts::claim_to(store, &request.name).await.map_err(store_failed)?;
    let snapshot = Snapshot::read(store).await.map_err(store_failed)?;
    check_name(request, &names(settings, &snapshot, &etcd), claim.as_ref()).map_err(Denial::Conflict)?;
    let mut notes = if request.replace {
        check_replacement(settings, &snapshot, &request.name).await?
    } else {
        Vec::new()
    };
    let sites: BTreeSet<String> = sites::in_store(&snapshot.contents).into_values().collect();
    if !sites.is_empty() {
        notes.push(format!(
            "the cluster's sites are {}; any other name creates a new site",
            Vec::from_iter(sites).join(", ")
        ));
    }

    let source = source.clone();
    let file = spawn_blocking(move || source.read(None)).await.map_err(unavailable)?;
    let (written, mut file) =
        file.map_err(|_| unavailable("its configuration file is invalid; run `primacy validate` there"))?;
    if let Some(backup) = &settings.backup {
        let secrets = Secrets::load(settings, &written.backup_secrets, backup).map_err(unavailable)?;
        file.as_object_mut()
            .into_iter()
            .for_each(|file| primacy_member::settings::patch(file, secrets.section()));
    }
    let (_, version) = preflight::check_version(settings).await.map_err(unavailable)?;
    if request.claim {
        reserve(settings, store, request, revision).await?;
    }
    let mut ports =
        Ports { postgres: settings.postgres.port, rest: settings.rest.connect.port, ..Ports::default() };
    if let Some(managed) = managed {
        ports.etcd = managed.client.port;
        ports.etcd_peer = managed.peer.port;
    }
    let started = etcd.iter().filter(|member| !member.name.is_empty() && member.name != request.name);
    tracing::info!(
        name = request.name,
        address = request.address,
        witness = request.witness,
        "sent the CA's key and the passwords to the holder of a join token"
    );
    Ok(Offer {
        ca: authority.certificate_pem().to_owned(),
        ca_key: authority.key_pem(),
        shared: document::shared(file, settings, request.witness),
        ports,
        postgres_version: version.to_string(),
        managed_etcd: managed.map(|_| started.map(|member| member.endpoint.clone()).collect()),
        etcd_members: super::protocol::EtcdPeer::list(&etcd, &request.name),
        sslrootcert: document::other_root_certificates(settings),
        notes,
    })
}

/// Checks that member `name` is down and that the cluster continues without it. Returns the findings for the operator.
async fn check_replacement(
    settings: &Settings,
    snapshot: &Snapshot,
    name: &str,
) -> Result<Vec<String>, Denial> {
    let mut notes = Vec::new();
    let known = addresses::known(settings, &snapshot.contents, &snapshot.view);
    if known.contains_key(name) {
        let contacts = Contacts::ask(settings, known).await;
        // An agent that is cut off from etcd has no member key, and in maintenance mode PostgreSQL outlives its agent.
        if let Some(old) = contacts.get(name).filter(|old| old.is_running()) {
            return Err(Denial::Conflict(format!(
                "a member named {name} is running ({old}); it can be replaced only after its agent and PostgreSQL have stopped"
            )));
        }
        if snapshot.view.quorum_record.as_ref().is_some_and(|active| active.leader.as_str() == name) {
            return Err(Denial::Conflict(format!(
                "{name} is the last leader, and no other member has taken over, so it may have the only copy of some \
                 commits. Start it, or wait for the failover; see \"No leader is elected\" in /usr/share/primacy/docs/operations/runbook.md"
            )));
        }
        notes.push(contacts.to_string());
        notes.push(format!(
            "this host gets the leader's data. Commits that only the old {name} has are not recovered, and its agent \
             must never be started again"
        ));
    }
    if settings.store.managed.is_some() {
        notes.extend(managed_etcd::preview_removal(settings, Some(name)).await.map_err(store_failed)?);
    }
    Ok(notes)
}

/// Writes the claim, whose key had `revision`, and removes the etcd member of a replaced host.
async fn reserve(
    settings: &Settings,
    store: &StoreClient,
    request: &Request,
    revision: i64,
) -> Result<(), Denial> {
    let claim = Claim { name: request.name.clone(), address: request.address.clone() };
    if !hosts::claim(store, &claim, revision).await.map_err(store_failed)? {
        return Err(Denial::Conflict(format!(
            "another host is joining as {}; choose another name with --name",
            claim.name
        )));
    }
    if request.replace && request.witness {
        hosts::mark_removed(store, &claim.name).await.map_err(store_failed)?;
    }
    if request.replace && settings.store.managed.is_some() {
        managed_etcd::remove(settings, &claim.name).await.map_err(store_failed)?;
    }
    tracing::info!(
        name = claim.name,
        address = claim.address,
        witness = request.witness,
        "admitted a new member"
    );
    Ok(())
}

/// The names of all members that have ever started, and whether each is running. A name can occur several times.
fn names<'a>(settings: &'a Settings, snapshot: &'a Snapshot, etcd: &'a [EtcdMember]) -> Vec<(&'a str, bool)> {
    let agents = snapshot.contents.members.keys().map(|name| (name.as_str(), true));
    let with_data = snapshot.view.members.keys().map(|name| (name.as_str(), false));
    let etcd = etcd.iter().map(|member| (member.name.as_str(), member.status.is_ok()));
    [(settings.name.as_str(), true)].into_iter().chain(agents).chain(with_data).chain(etcd).collect()
}

/// A host may repeat its own claim until it has started. Any other use of a known name needs `--replace`.
fn check_name(request: &Request, known: &[(&str, bool)], claim: Option<&Claim>) -> Result<(), String> {
    let name = request.name.as_str();
    if !is_member_name(name) {
        return Err(format!("{name:?} is not usable as a member name"));
    }
    let same: Vec<_> = known.iter().filter(|(known, _)| known.eq_ignore_ascii_case(name)).collect();
    if let Some((other, _)) = same.iter().find(|(known, _)| *known != name) {
        return Err(format!(
            "the name {name} differs only in case from that of member {other}; choose another with --name"
        ));
    }
    if same.iter().any(|(_, is_running)| *is_running) {
        return Err(format!(
            "a member named {name} is running; choose another name with --name. A member can be replaced only after its \
             agent and its etcd have stopped"
        ));
    }
    let holder = match claim.filter(|claim| claim.address != request.address) {
        _ if request.replace => return Ok(()),
        _ if !same.is_empty() => "a member that is down".to_owned(),
        Some(claim) => format!("a host that has joined from {}", claim.address),
        None => return Ok(()),
    };
    Err(format!(
        "the name {name} belongs to {holder}; choose another name with --name. If this host replaces it for good, pass \
         --replace"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_name_needs_replace_and_a_running_one_is_never_given_away() {
        let known = [("up", false), ("up", true), ("down", false)];
        let verdict = |name: &str, replace, claimed_from: Option<&str>| {
            let token = String::new();
            let address = "here:1".to_owned();
            let request =
                Request { token, name: name.to_owned(), address, witness: false, replace, claim: true };
            let claim =
                claimed_from.map(|address| Claim { name: name.to_owned(), address: address.to_owned() });
            check_name(&request, &known, claim.as_ref()).err().unwrap_or_default()
        };
        assert_eq!(verdict("new", false, None), "");
        assert_eq!(verdict("new", false, Some("here:1")), "", "an interrupted join is repeated");
        assert!(verdict("new", false, Some("there:1")).contains("joined from there:1"));
        assert_eq!(verdict("new", true, Some("there:1")), "");
        assert!(verdict("down", false, Some("here:1")).contains("is down"));
        assert_eq!(verdict("down", true, None), "");
        assert!(verdict("up", true, Some("here:1")).contains("is running"));
        assert!(verdict("Down", true, None).contains("only in case"));
        assert!(verdict("a/b", true, None).contains("not usable"));
    }
}
