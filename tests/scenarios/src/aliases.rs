//! Older names of faults, which scenario files and the command line still accept.

/// Pairs of an older name and the current one. Where one older name starts with another, the longer comes first.
const ALIASES: [(&str, &str); 22] = [
    ("agent dies after an order", "agent dies after an operation"),
    ("agent dies in a rewind", "agent dies during pg_rewind"),
    ("agent freezes while it asks", "agent freezes after a store request"),
    ("agent stops in order", "agent shuts down"),
    ("ttl changed", "agent restarts with another ttl"),
    ("synchronous mode changed", "agent restarts in another replication mode"),
    ("waits cancelled", "synchronous waits cancelled"),
    ("primary slow", "SQL times out"),
    ("standby without SQL", "read-only SQL refused"),
    ("host cut off", "host isolated"),
    ("cut off from the store", "store unreachable from"),
    ("leader key gone", "leader key deleted"),
    ("switchover asked of", "switchover requested at"),
    ("failover asked", "failover requested"),
    ("failover by consent", "forced failover requested"),
    ("new copy asked if a rewind fails", "reinit requested after a failed rewind"),
    ("new copy asked", "reinit requested"),
    ("new copy by consent", "forced reinit requested"),
    ("restart asked", "restart requested"),
    ("promoted by hand", "manual promotion"),
    ("paused", "maintenance mode"),
    ("postgres worked on in a pause", "postgres stopped during maintenance"),
];

/// Replaces an older fault name at the start of `text` with the current one, and keeps the arguments after it.
pub fn with_current_name(text: &str) -> String {
    let renamed = ALIASES.iter().find_map(|(old, current)| {
        let arguments = text.strip_prefix(old).filter(|rest| rest.is_empty() || rest.starts_with(' '))?;
        Some(format!("{current}{arguments}"))
    });
    renamed.unwrap_or_else(|| text.to_owned())
}
