//! `primacy token`: prints the command that adds a host or a pooler, with a new token.

use super::args::TokenArgs;
use super::cluster::{read_cluster, settings, store_client};
use super::connecting::Routes;
use super::failure::Failure;
use super::provision::{Format, Invitation};
use super::terminal::{notify, print};
use jiff::Timestamp;
use primacy_features::credentials::pki::{Authority, Token, revocation};
use primacy_member::host::service_user::become_owner_of;
use primacy_store::records::hosts;
use serde_json::json;

pub(super) async fn run(args: &TokenArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let pki = settings.pki.as_ref().ok_or_else(|| {
        Failure::not_done(
            "this cluster has no CA (primacy.tls), as `primacy init` creates it; add a member by writing its configuration file",
        )
    })?;
    let authority = Authority::load(&pki.dir)?;
    let store = store_client(&settings)?;
    let snapshot = read_cluster(&settings).await?;
    let generation =
        hosts::raise_revocations(&store, revocation::load(&pki.dir)?).await.map_err(Failure::unreachable)?;
    if args.revoke {
        let next = revocation::next(generation, Timestamp::now());
        hosts::raise_revocations(&store, next).await.map_err(Failure::write_failed)?;
        if let Err(error) = become_owner_of(&pki.dir).and_then(|_| revocation::save(&pki.dir, next)) {
            notify(&format!("primacy: this host has no copy of the revocation yet: {error:#}"));
        }
        let text = format!("revoked all join tokens of cluster {}", settings.scope);
        return print(&if args.output == Format::Json { json!({"revoked": true}).to_string() } else { text });
    }
    let endpoints = snapshot.contents.members.values().filter_map(|member| member.api_endpoint());
    let members: Vec<_> = endpoints.map(|endpoint| endpoint.address).collect();
    if members.is_empty() {
        return Err(Failure::not_done(
            "no database member is running, so no host could join; start an agent first",
        ));
    }
    if args.pooler {
        let token = Token::issue_for_pooler(&authority, generation, Timestamp::now(), args.ttl)?;
        let command = format!("{} --pooler", Routes::new(&settings, &snapshot).proxy_command()?);
        return print(&describe_for_pooler(&token, &command, args.output));
    }
    let invitation = Invitation {
        token: Token::issue(&authority, generation, Timestamp::now(), args.ttl)?,
        members,
        needs_site: settings.site.is_some(),
    };
    print(&if args.output == Format::Json { format!("{:#}", invitation.json()) } else { invitation.text() })
}

fn describe_for_pooler(token: &Token, command: &str, format: Format) -> String {
    let expires = token.expires();
    let token = token.encode();
    match format {
        Format::Json => format!("{:#}", json!({"token": token, "expires": expires, "command": command})),
        Format::Pretty => format!(
            "Install the package pgbouncer on each application's host, and run this command there. During a rotation, add \
             --update-ca.\n\n  {command}\n\nIt asks for this token. Keep it secret; it expires at {expires}.\n\n  {token}"
        ),
    }
}
