//! Accepts the command lines of `patroni` and `patronictl`.

use primacy_member::settings::is_yaml;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// The configuration file that `PATRONICTL_CONFIG_FILE` names.
pub(crate) fn ctl_file() -> Option<PathBuf> {
    std::env::var_os("PATRONICTL_CONFIG_FILE").filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// patronictl's default configuration file, if it exists.
pub(crate) fn default_ctl_file() -> Option<PathBuf> {
    let configured = std::env::var_os("XDG_CONFIG_HOME").filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let dir = configured.or_else(|| Some(std::env::home_dir()?.join(".config")))?;
    Some(dir.join("patroni/patronictl.yaml")).filter(|path| path.is_file())
}

/// Moves the options that patronictl takes before its command behind that.
fn move_leading_options(words: &mut [OsString]) {
    let mut at = 1;
    while let Some(word) = words.get(at).and_then(|word| word.to_str()).map(str::to_owned) {
        at += match word.as_str() {
            "-c" | "--config-file" | "--dcs-url" | "--dcs" => 2,
            // After the command, `-d` is the database of `query`.
            "-d" => {
                words[at] = "--dcs-url".into();
                2
            }
            "-k" | "--insecure" => 1,
            _ if ["--config-file=", "--dcs-url=", "--dcs="].iter().any(|option| word.starts_with(option)) => {
                1
            }
            _ => break,
        };
    }
    if at == 1 || at >= words.len() {
        return;
    }
    words[1..=at].rotate_right(1);
    if words[1] == "query"
        && let Some(second) = words[at + 1..].iter_mut().find(|word| *word == "-c")
    {
        *second = "--command".into();
    }
}

/// Rewrites a Patroni command line into this program's syntax. The first word is the program's name.
pub(crate) fn arguments(mut words: Vec<OsString>) -> Vec<OsString> {
    // A directory counts as a configuration only if its path has several components, as in `./conf`.
    // Otherwise a subcommand could be mistaken for a directory of the same name.
    let is_config = |path: &Path| is_yaml(path) || path.is_dir() && path.components().count() > 1;
    match words.get(1).and_then(|first| first.to_str()) {
        Some("--validate-config") => words[1] = "validate".into(),
        Some("--generate-config") => words[1] = "generate-config".into(),
        _ if words.len() == 2 && is_config(Path::new(&words[1])) => words.insert(1, "agent".into()),
        _ => move_leading_options(&mut words),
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
            (
                "-k -d etcd3://h query -d db -c SQL",
                "query --dcs-url etcd3://h --insecure -d db --command SQL",
            ),
            ("--config-file=a.yml list", "list -c a.yml"),
            ("-c a.yml query x -c SQL", "query -c a.yml x --command SQL"),
            ("-c a.yml switchover x --scheduled now --force", "switchover -c a.yml x --force"),
            ("-c a.yml restart x b c -r standby", "restart -c a.yml x b c --role replica"),
        ] {
            assert_eq!(parsed(theirs), parsed(ours));
        }
    }

    #[test]
    fn timeouts_and_formats_have_both_spellings() {
        for (line, expected) in [
            ("restart --timeout 120", "timeout: 120,"),
            ("restart --timeout 2min", "timeout: 120,"),
            ("upgrade --timeout 90s", "timeout: 90,"),
            ("promote-cluster --timeout 0", "timeout: 0,"),
            ("events", "output: Pretty"),
            ("events --json", "output: Json"),
            ("events -f -o json", "output: Json"),
            ("procedure --follow", "output: Pretty"),
            ("procedure --json", "output: Json"),
            ("procedure -o json", "output: Json"),
        ] {
            let parsed = Cli::try_parse_from(format!("primacy {line}").split(' ')).expect(line);
            assert!(format!("{parsed:?}").contains(expected), "{line}: {parsed:?}");
        }
        assert!(Cli::try_parse_from(["primacy", "restart", "--timeout", "0"]).is_err());
    }
}
