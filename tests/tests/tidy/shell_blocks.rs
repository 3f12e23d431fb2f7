//! An operator pastes the manual's blocks of commands whole, and the shell continues after a command has failed or refused.

use super::repository::{assert_none, files, name, read, root};

/// The words of commands that delete or move data.
const DESTRUCTIVE: [&str; 5] = ["rm", "mv", "move_away", "delete", "--discard"];

#[test]
fn nothing_is_deleted_or_moved_after_a_failed_command() {
    // That page removes only its own demonstration.
    let demonstration = root().join("docs/getting-started/first-cluster.md");
    let mut violations = Vec::new();
    for page in files("md").iter().filter(|page| **page != demonstration) {
        let lines = unguarded_lines(&read(page));
        violations.extend(lines.iter().map(|line| format!("{}: {line}", name(page))));
    }
    assert_none("join these commands to all earlier ones in their block with &&", violations);
}

#[test]
fn finds_commands_that_run_after_a_failure() {
    let unguarded = |block: &str| unguarded_lines(&format!("rm text\n  ```sh\n{block}\n  ```\nrm text\n"));
    assert_eq!(unguarded("leave\nsudo rm -r data"), ["sudo rm -r data"]);
    assert_eq!(unguarded("stop\ncheck &&\nmv a b"), ["mv a b"]);
    assert!(unguarded("old=x\nstop &&\nfor dir in a b; do\nmv a b\ndone\nstart").is_empty());
}

/// The destructive lines of a page's shell blocks that run whatever the result of an earlier command.
fn unguarded_lines(page: &str) -> Vec<String> {
    let mut found = Vec::new();
    for block in page.split("```sh\n").skip(1) {
        let mut ignores_a_result = false;
        for line in block.lines().map(str::trim).take_while(|line| *line != "```") {
            // The body of a function does not run when it is pasted.
            if line.ends_with("() {") {
                ignores_a_result = false;
                continue;
            }
            let command = line.split(" #").next().unwrap_or_default().trim_end();
            if ignores_a_result && command.split_whitespace().any(|word| DESTRUCTIVE.contains(&word)) {
                found.push(line.to_owned());
            }
            let is_assignment = command.split_whitespace().next().is_some_and(|word| word.contains('='));
            let continues = ["&&", "\\", "; do"].iter().any(|end| command.ends_with(end));
            ignores_a_result |= !is_assignment && !continues;
        }
    }
    found
}
