//! `primacy dsn`: how to connect to a member.

use super::{Code, DsnArgs, Failure, Found, find, print, settings};
use crate::store::directory::Contents;
use clap::ValueEnum;

/// Which member is meant, if none is named.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Role {
    /// The primary
    #[value(alias = "leader", alias = "master")]
    Primary,
    /// A standby
    #[value(alias = "standby")]
    Replica,
    /// Whoever is there
    Any,
}

impl Role {
    /// Whether this member has it, as the store says.
    pub(super) fn fits(self, contents: &Contents, member: &str) -> bool {
        let leads = contents.leader.as_ref().is_some_and(|(leader, _)| leader == member);
        self == Role::Any || leads == (self == Role::Primary)
    }
}

pub(super) async fn run(args: &DsnArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let found = find(&settings).await?;
    print(&dsn(&found, args.member.as_deref(), args.role)?)
}

/// In the form that libpq takes, as `patronictl dsn` has it.
pub(super) fn dsn(found: &Found, name: Option<&str>, role: Role) -> Result<String, Failure> {
    let fits = |member: &str| name.map_or_else(|| role.fits(&found.contents, member), |name| name == member);
    let members = found.contents.members.iter().filter(|(name, _)| fits(name));
    let address = members.min_by_key(|(_, one)| one.state != "running").and_then(|(_, one)| one.address());
    match address {
        Some((host, port)) => Ok(format!("host={host} port={port}")),
        None => Err(Failure(Code::NotDone, "there is no such member at present".to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::directory::Contents;
    use primacy_core::Lsn;
    use primacy_core::store::View;

    #[test]
    fn a_member_is_found_by_its_role_or_its_name() {
        let mut contents = Contents { leader: Some(("b".to_owned(), None)), ..Contents::default() };
        for (name, host) in [("a", "10.0.0.1:5432"), ("b", "[fd00::2]:5433")] {
            contents.see_member(name, format!("{{\"conn_url\": \"postgres://{host}/postgres\"}}").as_bytes());
        }
        let found = Found { contents, end: Lsn(0), view: View::default() };
        let told = |name, role| dsn(&found, name, role).map_err(|Failure(code, _)| code);
        assert_eq!(told(None, Role::Primary).as_deref(), Ok("host=fd00::2 port=5433"));
        assert_eq!(told(None, Role::Replica).as_deref(), Ok("host=10.0.0.1 port=5432"));
        assert_eq!(told(None, Role::Any), told(Some("a"), Role::Primary));
        assert_eq!(told(Some("c"), Role::Any), Err(Code::NotDone));
    }
}
