//! Checks the connection type and the authentication method of `pg_hba` lines. PostgreSQL does not start with
//! a wrong one, and has no program that checks these lines without a running server.

use primacy_instance::preflight;
use primacy_member::settings::hba::fields;
use primacy_member::settings::{Settings, refuse};
use primacy_postgres::{Feature, Version};
use std::net::IpAddr;

const TYPES: [&str; 6] = ["local", "host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc"];

/// The directives of PostgreSQL 16 and later.
const INCLUDES: [&str; 3] = ["include", "include_if_exists", "include_dir"];

/// The methods that PostgreSQL has on Linux in all versions.
const METHODS: [&str; 11] =
    ["scram-sha-256", "md5", "password", "trust", "reject", "peer", "ident", "cert", "gss", "ldap", "pam"];

/// The methods that only some versions have.
const VERSION_DEPENDENT: [(&str, Feature); 2] = [("radius", Feature::Radius), ("oauth", Feature::Oauth)];

pub(super) async fn check(settings: &Settings) -> anyhow::Result<()> {
    let version = preflight::check_version(settings).await.ok().map(|(_, version)| version);
    let postgres = &settings.postgres;
    let mut lists = vec![
        ("pg_hba", &postgres.hba),
        ("pg_hba_primary", &postgres.primary.hba),
        ("pg_hba_replica", &postgres.replica.hba),
    ];
    lists.extend((!preflight::has_data(settings)).then_some(("bootstrap.pg_hba", &postgres.bootstrap_hba)));
    refuse(
        lists
            .into_iter()
            .flat_map(|(key, lines)| problems(lines, version).map(move |it| format!("{key}: {it}"))),
    )
}

/// Without a `version`, the methods of all versions are accepted.
fn problems(lines: &[String], version: Option<Version>) -> impl Iterator<Item = String> {
    let mut found = Vec::new();
    let mut record = String::new();
    for (index, line) in
        lines.iter().enumerate().flat_map(|(index, it)| it.lines().map(move |it| (index, it)))
    {
        if let Some(continued) = line.strip_suffix('\\') {
            record += continued;
            continue;
        }
        let problem = check_record(&fields(&(std::mem::take(&mut record) + line)), version).err();
        found.extend(problem.map(|problem| format!("line {}: {problem}", index + 1)));
    }
    found.into_iter()
}

fn check_record(fields: &[String], version: Option<Version>) -> Result<(), String> {
    // An option such as `ldapbindpasswd=...` may have slipped into the field.
    let shown = |field: &str| format!("{:?}", field.split('=').next().unwrap_or_default());
    let Some(kind) = fields.first().map(String::as_str).filter(|kind| !INCLUDES.contains(kind)) else {
        return Ok(());
    };
    if !TYPES.contains(&kind) {
        return Err(format!("unknown connection type {}; use one of {}", shown(kind), TYPES.join(", ")));
    }
    let has_mask =
        fields.get(3).is_some_and(|it| it.split('%').next().unwrap_or(it).parse::<IpAddr>().is_ok());
    let (position, syntax) = match (kind, has_mask) {
        ("local", _) => (3, "local DATABASE USER METHOD"),
        (_, false) => (4, "TYPE DATABASE USER ADDRESS METHOD"),
        (_, true) => {
            (5, "TYPE DATABASE USER ADDRESS MASK METHOD, or a prefix length such as /32 after the address")
        }
    };
    let exists = |(_, feature): &(_, Feature)| version.is_none_or(|version| version.has(*feature));
    let methods: Vec<_> = METHODS
        .into_iter()
        .chain(VERSION_DEPENDENT.into_iter().filter(exists).map(|(name, _)| name))
        .collect();
    match (kind, fields.get(position).map(String::as_str)) {
        (_, None) => Err(format!("the authentication method is missing; expected {syntax}")),
        // PostgreSQL reads such a field from a file.
        (_, Some(method)) if method.starts_with('@') => Ok(()),
        (_, Some(method)) if !methods.contains(&method) => {
            let scope = version.map(|version| format!(" in PostgreSQL {version}")).unwrap_or_default();
            Err(format!(
                "unknown authentication method {}{scope}; use one of {}",
                shown(method),
                methods.join(", ")
            ))
        }
        ("local", Some("gss")) => {
            Err("gss does not work with the connection type local; use host".to_owned())
        }
        (_, Some("peer")) if kind != "local" => Err("peer needs the connection type local".to_owned()),
        (_, Some("cert")) if kind != "hostssl" => Err("cert needs the connection type hostssl".to_owned()),
        (_, Some(_)) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::{Version, problems};

    fn problem(text: &str) -> String {
        problems(&text.split('|').map(str::to_owned).collect::<Vec<_>>(), None).collect()
    }

    #[test]
    fn refuses_a_method_that_the_version_lacks() {
        for (method, version, is_known) in
            [("radius", "18", true), ("radius", "19", false), ("oauth", "17", false), ("oauth", "18", true)]
        {
            let found: String =
                problems(&[format!("host all all all {method}")], Version::parse(version).ok()).collect();
            assert_eq!(found.is_empty(), is_known, "{method} in {version}: {found}");
            assert!(is_known || found.contains(&format!("in PostgreSQL {version}")), "{found}");
        }
    }

    #[test]
    fn accepts_the_syntax_that_postgresql_does() {
        for text in [
            "|  # comment|local all all peer map=x\r",
            "host a, \"b c\",\"d#\" all 10.0.0.0/8 md5#why",
            "hostssl all all 10.0.0.1 255.255.255.255 cert",
            "host all all \\|  .example.com \"trust\"",
            "host all all fe80::1%eth0 ffff:: ldap ldapprefix=\"cn = \"",
            "include_dir hba.d",
        ] {
            assert_eq!(problem(text), "", "{text}");
        }
    }

    #[test]
    fn names_the_line_and_the_mistake_but_no_secret() {
        for (text, expected) in [
            ("local all all peer|hots all all all md5", "line 2: unknown connection type \"hots\""),
            ("host all all all scram-sha256", "line 1: unknown authentication method \"scram-sha256\""),
            ("host all all all MD5", "line 1: unknown authentication method"),
            ("host all all 10.0.0.1 md5", "line 1: the authentication method is missing"),
            ("local all all 10.0.0.1/32 md5", "line 1: unknown authentication method"),
            ("host all all all peer", "line 1: peer needs"),
            ("host all all all cert", "line 1: cert needs"),
            (
                "host all all ldap ldapbindpasswd=secret",
                "line 1: unknown authentication method \"ldapbindpasswd\";",
            ),
        ] {
            assert!(problem(text).starts_with(expected), "{text}: {}", problem(text));
        }
    }
}
