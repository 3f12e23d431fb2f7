//! `primacy token`: prints the command that adds a host, with a new token.

use super::args::TokenArgs;
use super::cluster::{read_cluster, settings, store_client};
use super::failure::Failure;
use super::provision::{Format, Invitation};
use super::terminal::print;
use crate::pki::{Authority, Token};
use crate::store::hosts;
use jiff::Timestamp;
use serde_json::json;

pub async fn run(args: &TokenArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let pki = settings.pki.as_ref().ok_or_else(|| {
        Failure::not_done(
            "this cluster has no CA (primacy.tls), as `primacy init` creates it; add a member by writing its configuration file",
        )
    })?;
    let (authority, store) = (Authority::load(&pki.dir)?, store_client(&settings)?);
    let snapshot = read_cluster(&settings).await?;
    if args.revoke {
        hosts::revoke_tokens(&store).await.map_err(Failure::write_failed)?;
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
    let generation = hosts::revocations(&store).await.map_err(Failure::unreachable)?;
    let invitation =
        Invitation { token: Token::issue(&authority, generation, Timestamp::now(), args.ttl)?, members };
    print(&if args.output == Format::Json { format!("{:#}", invitation.json()) } else { invitation.text() })
}
