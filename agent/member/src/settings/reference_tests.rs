//! Checks the configuration reference against the table of keys.

use super::known::{self, Key, Reload};
use std::collections::BTreeSet;

const PAGE: &str = include_str!("../../../../docs/reference/configuration.md");

/// The headings above the tables of keys, and the prefix of their keys.
const TABLES: [(&str, &str); 13] = [
    ("Member", ""),
    ("Dynamic configuration", "bootstrap.dcs."),
    ("`bootstrap`", "bootstrap."),
    ("`postgresql`", "postgresql."),
    ("`restapi` and `ctl`", ""),
    ("`etcd3`", "etcd3."),
    ("`consul`", "consul."),
    ("`zookeeper`", "zookeeper."),
    ("`kubernetes`", "kubernetes."),
    ("`tags`", "tags."),
    ("`primacy`", "primacy."),
    ("`primacy.etcd`", "primacy.etcd."),
    ("`watchdog` and `log`", ""),
];

/// The cells of each row of the table under `heading`.
fn rows(heading: &str) -> impl Iterator<Item = Vec<&'static str>> {
    let (_, below) = PAGE.split_once(&format!("\n## {heading}\n")).expect(heading);
    let lines = below.lines().take_while(|line| !line.starts_with('#'));
    lines.filter(|line| line.starts_with("| `")).map(|line| line.split('|').skip(1).collect())
}

fn code_spans(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

fn find(path: &str) -> Option<&'static Key> {
    known::all().find(|key| key.path() == path)
}

/// Each documented key with its row. A name is relative to the heading, or to the section of the name before it.
fn documented() -> Vec<(&'static Key, Vec<&'static str>)> {
    let mut keys = Vec::new();
    for (heading, prefix) in TABLES {
        for row in rows(heading) {
            let mut section =
                if row[0].contains("of each role") { "postgresql.authentication.rewind" } else { "" };
            for name in code_spans(row[0]) {
                let sibling = format!("{section}.{}", name.trim_start_matches('.'));
                let paths = [sibling, format!("{prefix}{name}"), format!("{prefix}*")];
                let key = paths.iter().find_map(|path| find(path));
                let key = key.unwrap_or_else(|| panic!("{prefix}{name} is documented but not declared"));
                section = &key.section;
                keys.push((key, row.clone()));
            }
        }
    }
    keys
}

#[test]
fn every_key_is_documented() {
    let paths: BTreeSet<_> = documented().iter().map(|(key, _)| key.path()).collect();
    for key in known::all().filter(|key| key.is_setting() && key.section != "etcd") {
        let own = key.path().replace("bootstrap.dcs.postgresql", "postgresql");
        let general =
            ["_primary", "_replica", "_standby_leader"].iter().find_map(|role| own.strip_suffix(role));
        // A section without a table of its own is described in one row.
        let (section, _) = own.rsplit_once('.').unwrap_or_default();
        let has_table = TABLES.iter().any(|(_, prefix)| prefix.strip_suffix('.') == Some(section));
        let has_row = paths.contains(&key.path()) || paths.contains(general.unwrap_or(&own));
        assert!(has_row || (!has_table && paths.contains(section)), "{}", key.path());
    }
}

#[test]
fn rows_agree_with_the_declarations() {
    for (key, row) in documented() {
        let path = key.path();
        if let Some(default) = &key.default {
            assert!(row[1].split([' ', '`', ',', ';']).any(|word| word == default), "{path}: {default}");
        }
        assert!(!row[2].contains("a change needs a restart") || key.reload == Reload::Restart, "{path}");
        if path.starts_with("postgresql.") {
            assert_eq!(row[0].contains('¹'), find(&format!("bootstrap.dcs.{path}")).is_some(), "{path}");
        }
    }
}

#[test]
fn exactly_the_declared_variables_are_documented() {
    let mut listed = BTreeSet::new();
    for row in rows("Environment variables") {
        let (current, former) = row[1].split_once("former").unwrap_or((row[1], ""));
        listed.extend(code_spans(former).map(str::to_owned));
        for start in code_spans(row[0]) {
            let ends = code_spans(current).filter(|name| !name.contains(char::is_lowercase));
            listed
                .extend(ends.chain([""]).map(|end| format!("{start}{end}")).filter(|it| !it.ends_with('_')));
        }
    }
    let declared = known::all().flat_map(|key| [key.variable(), key.former_variable.map(str::to_owned)]);
    let declared = declared.flatten().chain(["POSTGRESQL_BIN_POSTGRES".to_owned()]).collect();
    assert_eq!(Vec::from_iter(listed.symmetric_difference(&declared)), [""; 0]);
}
