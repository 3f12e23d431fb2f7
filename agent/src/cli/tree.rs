//! Orders the members by their replication connections, for `primacy topology`.

use serde_json::Value;

/// The `Upstream` column for a member of `GET /cluster`; `None` if it has none other than the leader.
pub(super) fn upstream_cell(member: &Value) -> Option<&str> {
    let upstream = &member["upstream"];
    upstream["member"].as_str().or((upstream["archive"] == true).then_some("(archive)"))
}

fn upstream(row: &Value) -> Option<&str> {
    row["Upstream"].as_str()
}

/// The rows of `primacy list` with their distance from the leader. Each one is followed by those that stream from it.
pub(super) fn order(members: &[Value]) -> Vec<(usize, &Value)> {
    let is_leader = |member: &Value| member["Role"].as_str().is_some_and(|role| role.ends_with("Leader"));
    let has_parent =
        |member: &Value| members.iter().any(|other| upstream(member).is_some_and(|it| other["Member"] == it));
    let mut ordered: Vec<_> = members.iter().filter(|it| is_leader(it)).map(|leader| (0, leader)).collect();
    // Outdated keys can form a cycle, whose members are only reached in the second pass.
    for member in members.iter().filter(|member| !has_parent(member)).chain(members) {
        append(members, member, 1, &mut ordered);
    }
    ordered
}

fn append<'a>(members: &'a [Value], member: &'a Value, depth: usize, ordered: &mut Vec<(usize, &'a Value)>) {
    if ordered.iter().any(|(_, known)| known["Member"] == member["Member"]) {
        return;
    }
    ordered.push((depth, member));
    for child in members.iter().filter(|child| upstream(child).is_some_and(|name| member["Member"] == name)) {
        append(members, child, depth + 1, ordered);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn every_member_appears_once_below_its_upstream() {
        let from = |name: &str, upstream: &str| json!({"Member": name, "Upstream": upstream});
        let members = [
            from("a", "d"),
            from("b", "a"),
            json!({"Member": "c", "Role": "Leader"}),
            json!({"Member": "d"}),
            from("e", "gone"),
            from("x", "y"),
            from("y", "x"),
        ];
        let shown: Vec<_> = order(&members)
            .iter()
            .map(|(depth, it)| format!("{depth}{}", it["Member"].as_str().expect("a name")))
            .collect();
        assert_eq!(shown, ["0c", "1d", "2a", "3b", "1e", "1x", "2y"]);
    }
}
