//! `primacy dsn`: prints the connection string of a member or of the whole cluster.

use super::args::{Client, DsnArgs, Role};
use super::cluster::{has_role, no_matching_member, settings};
use super::connecting::Routes;
use super::failure::Failure;
use super::survey;
use super::terminal::{notify, print_line};
use primacy_member::settings::{STORE, Settings};
use primacy_store::records::snapshot::Snapshot;
use std::io::IsTerminal as _;

pub(super) async fn run(args: &DsnArgs, client: Option<Client>) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let Some(client) = client else { return print_line(&find(&settings, args).await?) };
    let routes = Routes::new(&settings, &survey::read(&settings, &args.fallback.agents).await?.snapshot);
    print_line(&match client {
        Client::Libpq => routes.direct()?.libpq(),
        Client::Uri => routes.direct()?.uri(),
        Client::Jdbc => routes.direct()?.jdbc(),
        Client::Proxy => routes.proxy_command()?,
    })?;
    if client == Client::Jdbc && std::io::stdout().is_terminal() {
        notify(
            "pgJDBC needs the proxy or further settings to notice a lost host quickly; see \
             /usr/share/primacy/docs/operations/connecting.md",
        );
    }
    Ok(())
}

/// The connection string of the member that `args` select.
pub(super) async fn find(settings: &Settings, args: &DsnArgs) -> Result<String, Failure> {
    let survey::Survey { mut snapshot, from_agents } = survey::read(settings, &args.fallback.agents).await?;
    if from_agents {
        let contents = &mut snapshot.contents;
        if contents.leader.is_none() && args.role == Role::Primary && args.member.is_none() {
            return Err(Failure::not_done(format!(
                "{STORE} is unreachable, and no member answers as the primary"
            )));
        }
        // Only its own answer shows that a member other than the leader is a standby.
        let leader = contents.leader.as_ref().map(|(name, _)| name);
        let is_named = |name: &String| [leader, args.member.as_ref()].contains(&Some(name));
        contents
            .members
            .retain(|name, member| is_named(name) || member.role == "replica" && member.state == "running");
    }
    dsn(&snapshot, args.member.as_deref(), args.role)
}

/// The libpq connection string of the named member or, without a name, of one with `role`. Running members
/// are preferred.
fn dsn(snapshot: &Snapshot, name: Option<&str>, role: Role) -> Result<String, Failure> {
    let fits =
        |member: &str| name.map_or_else(|| has_role(&snapshot.contents, member, role), |name| name == member);
    let members = snapshot.contents.members.iter().filter(|(name, _)| fits(name));
    let address = members.min_by_key(|(_, one)| one.state != "running").and_then(|(_, one)| one.address());
    address.map(|it| format!("host={} port={}", it.host, it.port)).ok_or_else(no_matching_member)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::failure::Code;
    use primacy_store::records::directory::Contents;

    #[test]
    fn selects_member_by_role_or_name() {
        let mut contents = Contents { leader: Some(("b".to_owned(), None)), ..Contents::default() };
        for (name, host) in [("a", "10.0.0.1:5432"), ("b", "[fd00::2]:5433")] {
            contents
                .update_member(name, format!("{{\"conn_url\": \"postgres://{host}/postgres\"}}").as_bytes());
        }
        let snapshot = Snapshot { contents, ..Snapshot::default() };
        let result = |name, role| dsn(&snapshot, name, role).map_err(|Failure(code, _)| code);
        assert_eq!(result(None, Role::Primary).as_deref(), Ok("host=fd00::2 port=5433"));
        assert_eq!(result(None, Role::Replica).as_deref(), Ok("host=10.0.0.1 port=5432"));
        assert_eq!(result(None, Role::Any), result(Some("a"), Role::Primary));
        assert_eq!(result(Some("c"), Role::Any), Err(Code::NotDone));
    }
}
