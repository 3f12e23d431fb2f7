//! `primacy dsn`: prints a member's connection string.

use super::args::{DsnArgs, Role};
use super::cluster::{has_role, no_matching_member, read_cluster, settings};
use super::failure::Failure;
use super::terminal::print;
use crate::store::snapshot::Snapshot;

pub async fn run(args: &DsnArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let snapshot = read_cluster(&settings).await?;
    print(&dsn(&snapshot, args.member.as_deref(), args.role)?)
}

/// The libpq connection string of the named member or, without a name, of one with `role`. Running members
/// are preferred.
pub fn dsn(snapshot: &Snapshot, name: Option<&str>, role: Role) -> Result<String, Failure> {
    let fits =
        |member: &str| name.map_or_else(|| has_role(&snapshot.contents, member, role), |name| name == member);
    let members = snapshot.contents.members.iter().filter(|(name, _)| fits(name));
    let address = members.min_by_key(|(_, one)| one.state != "running").and_then(|(_, one)| one.address());
    match address {
        Some((host, port)) => Ok(format!("host={host} port={port}")),
        None => Err(no_matching_member()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::failure::Code;
    use crate::store::directory::Contents;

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
