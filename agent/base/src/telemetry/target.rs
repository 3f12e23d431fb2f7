//! The names of modules in the log. They begin with `primacy::`, whichever of the agent's crates has the module.

const CRATES: [&str; 4] = ["primacy_base", "primacy_instance", "primacy_service", "primacy_store"];

/// The name under which the log shows the module path `target`.
pub(super) fn name(target: &str) -> String {
    match target.split_once("::") {
        Some((root, module)) if CRATES.contains(&root) => format!("primacy::{module}"),
        _ => target.to_owned(),
    }
}

/// The prefixes of the module paths whose names begin with `prefix`.
pub(super) fn paths(prefix: &str) -> Vec<String> {
    let module = prefix.strip_prefix("primacy::");
    let moved = CRATES.iter().filter_map(|root| Some(format!("{root}::{}", module?)));
    moved.chain([prefix.to_owned()]).collect()
}
