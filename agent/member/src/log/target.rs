//! The names of modules in the log. They begin with `primacy::`, whichever of the agent's crates has the module.

/// The crates, each with the name that the log gives its root.
const CRATES: [(&str, &str); 5] = [
    ("primacy_api", "primacy::api"),
    ("primacy_features", "primacy"),
    ("primacy_instance", "primacy::instance"),
    ("primacy_member", "primacy"),
    ("primacy_store", "primacy::store"),
];

/// The name under which the log shows the module path `target`.
pub(super) fn name(target: &str) -> String {
    let renamed =
        CRATES.iter().find_map(|(root, shown)| Some(format!("{shown}{}", target.strip_prefix(root)?)));
    renamed.unwrap_or_else(|| target.to_owned())
}

/// The prefixes of the module paths whose names begin with `prefix`.
pub(super) fn paths(prefix: &str) -> Vec<String> {
    let moved =
        CRATES.iter().filter_map(|(root, shown)| Some(format!("{root}{}", prefix.strip_prefix(shown)?)));
    moved.chain([prefix.to_owned()]).collect()
}
