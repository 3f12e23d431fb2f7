//! Accepts the command lines of `patroni` and `patronictl`.

use crate::config::is_yaml;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// The configuration file that `PATRONICTL_CONFIG_FILE` names.
pub fn ctl_file() -> Option<PathBuf> {
    std::env::var_os("PATRONICTL_CONFIG_FILE").filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// Rewrites a Patroni command line into this program's syntax. The first word is the program's name.
pub fn arguments(mut words: Vec<OsString>) -> Vec<OsString> {
    // A directory counts as a configuration only if its path has several components, as in `./conf`.
    // Otherwise a subcommand could be mistaken for a directory of the same name.
    let is_config = |path: &Path| is_yaml(path) || path.is_dir() && path.components().count() > 1;
    match words.get(1).and_then(|first| first.to_str()) {
        Some("--validate-config") => words[1] = "validate".into(),
        Some("--generate-config") => words[1] = "generate-config".into(),
        Some("-c" | "--config-file") if words.len() > 3 => {
            words[1..4].rotate_right(1);
            if words[1] == "query"
                && let Some(second) = words[4..].iter_mut().find(|word| *word == "-c")
            {
                *second = "--command".into();
            }
        }
        _ if words.len() == 2 && is_config(Path::new(&words[1])) => words.insert(1, "agent".into()),
        _ => {}
    }
    if let Some(at) = words.windows(2).position(|pair| pair == ["--scheduled", "now"]) {
        words.drain(at..at + 2);
    }
    words
}

#[cfg(test)]
mod tests {
    use super::arguments;
    use crate::cli::Cli;
    use clap::Parser as _;

    #[test]
    fn command_lines_for_patroni_and_patronictl_are_understood() {
        let parsed = |line: &str| {
            let words = format!("primacy {line}").split(' ').map(Into::into).collect();
            format!("{:?}", Cli::try_parse_from(arguments(words)).expect(line))
        };
        for (theirs, ours) in [
            ("a.yml", "agent a.yml"),
            ("--validate-config -i a.yml", "validate a.yml -i"),
            ("-c a.yml list x -e -f json", "list -c a.yml x --extended -o json"),
            ("-c a.yml query x -c SQL", "query -c a.yml x --command SQL"),
            ("-c a.yml switchover x --scheduled now --force", "switchover -c a.yml x --force"),
            ("-c a.yml restart x b c -r standby", "restart -c a.yml x b c --role replica"),
        ] {
            assert_eq!(parsed(theirs), parsed(ours));
        }
    }
}
