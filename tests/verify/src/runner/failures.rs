//! Lists what has failed in a step, for the end of the run's output.

use super::output;
use super::steps::{Action, Step};
use crate::system::postgres;

/// With the two closing lines of a run, the list fits in the last 40 lines of its output.
const LINES_MAX: usize = 38;

/// The longest message, in characters. The step's log has the rest.
const MESSAGE_MAX: usize = 400;

/// A failed test, seed, world or lab case, or else a whole step.
#[derive(Clone, Debug)]
pub(super) struct Failure {
    name: String,
    message: String,
    /// The command that runs it again.
    command: String,
}

/// The failures in the `output` of a step that has ended with `error`. There is at least one.
pub(super) fn find(step: &Step, error: &str, output: &str) -> Vec<Failure> {
    let command = if let Action::Run(command) = step.action { command } else { "" };
    let lines: Vec<&str> = output.lines().collect();
    let parse = match command.split(' ').next() {
        Some("@primacy-sim") => seed,
        Some("@primacy-model") => world,
        Some("@lab") => lab_check,
        Some("@verify") => nested,
        _ => test,
    };
    let mut failures: Vec<_> = (0..lines.len()).filter_map(|at| parse(command, &lines[at..])).collect();
    for failure in &mut failures {
        failure.name = format!("{}: {}", step.name, failure.name);
    }
    if failures.is_empty() {
        failures.push(Failure {
            name: step.name.to_owned(),
            message: join([error].into_iter().chain(output::cause(output))),
            command: format!("cargo verify {}{}", if step.is_full() { "--full " } else { "" }, step.name),
        });
    }
    failures
}

/// Formats the list. If it is too long, each failure gets one line, and the last line names those that still do not fit.
pub(super) fn report(failures: &[Failure]) -> String {
    let version = std::env::var(postgres::VARIABLE).map(|it| format!("{}='{it}' ", postgres::VARIABLE));
    let version = version.unwrap_or_default();
    let separator = if failures.len() * 2 <= LINES_MAX { "\n" } else { "" };
    let (shown, rest) = failures.split_at(failures.len().min(LINES_MAX - 1));
    let mut text = String::new();
    for Failure { name, message, command } in shown {
        text += &format!("FAILED  {name}: {message:.MESSAGE_MAX$}{separator}  repeat: {version}{command}\n");
    }
    if !rest.is_empty() {
        let names: Vec<_> = rest.iter().map(|failure| failure.name.as_str()).collect();
        text += &format!("FAILED  {} more, see target/verify: {}\n", rest.len(), names.join(", "));
    }
    text
}

fn join<'a>(lines: impl IntoIterator<Item = &'a str>) -> String {
    lines.into_iter().map(str::trim).filter(|line| !line.is_empty()).collect::<Vec<_>>().join(" | ")
}

/// A Rust test whose captured output begins at the first line.
fn test(command: &str, lines: &[&str]) -> Option<Failure> {
    let name = lines[0].strip_prefix("---- ")?.strip_suffix(" stdout ----")?;
    let length = lines[1..].iter().position(|line| line.starts_with("---- ") || *line == "failures:")?;
    let captured = &lines[1..=length];
    let start =
        captured.iter().rposition(|line| line.contains(" panicked at ") || line.starts_with("Error: "));
    let message = captured[start.unwrap_or(0)..].iter().filter(|line| !line.starts_with("note: run with"));
    let message = join(message.map(|line| line.rsplit(" panicked at ").next().unwrap_or(line)));
    // The name of a documentation test has spaces, at which rustdoc splits a filter.
    let command = match command.split(" -- ").next() {
        Some(cargo) if !name.contains(' ') => format!("{cargo} -- --include-ignored --exact {name}"),
        _ => command.to_owned(),
    };
    Some(Failure { name: name.to_owned(), message, command })
}

fn seed(command: &str, lines: &[&str]) -> Option<Failure> {
    let (seed, message) = lines[0].strip_prefix("seed ")?.split_once(" fails: ")?;
    let engine = if command.contains(" driver") { "driver" } else { "run" };
    let command = format!("cargo sim {engine} --seed {seed} --trace");
    Some(Failure { name: format!("seed {seed}"), message: message.to_owned(), command })
}

fn world(_command: &str, lines: &[&str]) -> Option<Failure> {
    let (name, result) = lines[0].split_once(": ")?;
    let details = || lines[1..].iter().take_while(|line| line.starts_with(' ')).map(|line| line.trim());
    let message = details().find(|line| line.starts_with("VIOLATED ")).or(details().last())?;
    (result.ends_with(", FAILED") || result.ends_with(", INCOMPLETE")).then(|| Failure {
        name: format!("world {name}"),
        message: message.to_owned(),
        command: format!("cargo model check {name}"),
    })
}

fn lab_check(command: &str, lines: &[&str]) -> Option<Failure> {
    let (name, message) = lines[0].strip_prefix("FAILED  ")?.split_once(": ")?;
    let mut words: Vec<_> = command.split(' ').skip(1).collect();
    if let Some(at) = words.iter().position(|word| ["case", "fault"].contains(word)) {
        words.splice(at + 1.., [name]);
    }
    let command = format!("cargo lab {}", words.join(" "));
    Some(Failure { name: name.to_owned(), message: message.to_owned(), command })
}

/// An entry of the list with which a nested run has ended.
fn nested(_command: &str, lines: &[&str]) -> Option<Failure> {
    let entry = lines[0].strip_prefix("FAILED  ")?;
    let (entry, command) = entry
        .rsplit_once("  repeat: ")
        .or_else(|| Some((entry, lines.get(1)?.strip_prefix("  repeat: ")?)))?;
    let (name, message) = entry.split_once(": ")?;
    Some(Failure { name: name.to_owned(), message: message.to_owned(), command: command.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::super::steps::Lane;
    use super::*;

    fn failures(command: &'static str, output: &str) -> Vec<Failure> {
        find(&Step::for_test("s", Lane::Foreground, command), "exit status: 1", output)
    }

    fn found(command: &'static str, output: &str) -> Vec<[String; 3]> {
        failures(command, output).into_iter().map(|it| [it.name, it.message, it.command]).collect()
    }

    #[test]
    fn each_test_has_its_message_and_command() {
        let output = "failures:\n\n---- a::b stdout ----\nnoise\n\nthread 'a::b' (7) panicked at a.rs:1:2:\n  left: 1\n\
                      note: run with `RUST_BACKTRACE=1`\n\n---- c stdout ----\nError: refused\n\nfailures:\n    a::b\n";
        assert_eq!(
            found("cargo test --lib -- a:: c", output),
            [
                ["s: a::b", "a.rs:1:2: | left: 1", "cargo test --lib -- --include-ignored --exact a::b"],
                ["s: c", "Error: refused", "cargo test --lib -- --include-ignored --exact c"]
            ]
        );
    }

    #[test]
    fn seeds_worlds_and_lab_checks_are_repeated_alone() {
        assert_eq!(
            found("@primacy-sim driver", "seed 7 fails: I1 two writers\nFAILED  seed 7  I1 two writers\n"),
            [["s: seed 7", "I1 two writers", "cargo sim driver --seed 7 --trace"]]
        );
        let worlds = "a: 1 states, proved\n    bounds: x\nb: 2 states, FAILED\n    bounds: x\n    VIOLATED I4\n      step\n";
        assert_eq!(
            found("@primacy-model check", worlds),
            [["s: world b", "VIOLATED I4", "cargo model check b"]]
        );
        assert_eq!(
            found("@lab --init fault all --times 3", "FAILED  switchover: a: b\n"),
            [["s: switchover", "a: b", "cargo lab --init fault switchover"]]
        );
    }

    #[test]
    fn other_failures_name_their_step() {
        assert_eq!(
            found("cargo clippy", "Checking a\nerror: unused\n --> a.rs:1:2\n"),
            [["s", "exit status: 1 | error: unused | --> a.rs:1:2", "cargo verify s"]]
        );
        let [_, message, _] = &found("@lab check", &("noise\n".repeat(99) + "lab: no TUN device"))[0];
        assert!(message.len() < MESSAGE_MAX && message.ends_with("no TUN device"), "{message}");
    }

    #[test]
    fn any_number_of_failures_is_named_within_the_limit() {
        for count in [1, 19, 20, 37, 38, 200] {
            let output: String =
                (1000..1000 + count).map(|seed| format!("seed {seed} fails: I1\n")).collect();
            let text = report(&failures("@primacy-sim sweep", &output));
            assert!(text.lines().count() <= LINES_MAX, "{text}");
            assert!((1000..1000 + count).all(|seed| text.contains(&format!("s: seed {seed}"))), "{text}");
            assert_eq!(failures("@verify", &text).len(), count.min(LINES_MAX - 1), "{text}");
        }
    }
}
