//! The user's callbacks and hooks.

use super::errors::Errors;
use super::keys;
use std::collections::BTreeMap;

/// The program and arguments for each event, such as `on_role_change` or `pre_promote`.
pub(super) type CallbackCommands = BTreeMap<String, Vec<String>>;

/// Splits each command into words as a shell would. The member's own commands override the cluster-wide ones.
pub(super) fn config(file: &keys::File, errors: &mut Errors) -> CallbackCommands {
    let all = &file.bootstrap.dcs.postgresql;
    let own = &file.postgresql;
    let callbacks = all.callbacks.iter().chain(&own.callbacks);
    let mut given: BTreeMap<(&str, &str), Option<&String>> = callbacks
        .map(|(event, command)| (("postgresql.callbacks.", event.as_str()), command.as_ref()))
        .collect();
    given.insert(("postgresql.", "pre_promote"), own.pre_promote.as_ref().or(all.pre_promote.as_ref()));
    given.insert(("postgresql.", "before_stop"), own.before_stop.as_ref().or(all.before_stop.as_ref()));
    given.insert(
        ("bootstrap.", "post_bootstrap"),
        file.bootstrap.post_bootstrap.as_ref().or(file.bootstrap.post_init.as_ref()),
    );
    let mut commands = CallbackCommands::new();
    for ((section, event), command) in given {
        match shlex::split(command.map_or("", String::as_str)) {
            Some(words) if words.is_empty() => {}
            Some(words) => drop(commands.insert(event.to_owned(), words)),
            None => errors.push(format!("{section}{event}: the command has an unclosed quote")),
        }
    }
    commands
}
