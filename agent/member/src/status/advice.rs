//! Keeps `list` and `doctor` from recommending a command that cannot work in the cluster's present state.

use crate::settings::STORE;

/// The commands that need a primary, and etcd too.
const NEED_PRIMARY: &[&str] = &["switchover", "reinit", "restart --rolling"];

/// The other commands that need etcd's quorum.
const NEED_ETCD: &[&str] = &[
    "failover",
    "edit-config",
    "pause",
    "resume",
    "forget",
    "token",
    "remove",
    "rebuild-store",
    "adopt",
    "restart",
    "etcd remove",
    "etcd leave",
    "etcd defrag",
];

/// What the commands depend on.
#[derive(Clone, Copy)]
pub struct Available {
    pub etcd: bool,
    pub primary: bool,
}

impl Available {
    /// Ends `text` before its first clause with a command that would fail, and names what has to come first.
    pub fn limit(self, text: &str) -> String {
        let (commands, first) = match self {
            Available { etcd: false, .. } => (
                [NEED_PRIMARY, NEED_ETCD].concat(),
                match STORE.get() {
                    "etcd" => "restore etcd before any other step (/usr/share/primacy/docs/operations/runbook.md, \"etcd has no quorum\")".to_owned(),
                    name => format!("restore {name} before any other step"),
                },
            ),
            Available { primary: false, .. } => {
                (NEED_PRIMARY.to_vec(), "check again when the cluster has a primary".to_owned())
            }
            Available { .. } => return text.to_owned(),
        };
        let Some(at) = commands.iter().filter_map(|name| text.find(&format!("`primacy {name}"))).min() else {
            return text.to_owned();
        };
        match ["; ", ". "].iter().filter_map(|end| text[..at].rfind(end)).max() {
            Some(end) => format!("{}; {first}", &text[..end]),
            None => first,
        }
    }
}
