//! The last line and the exit code of `run` and `sweep`.

use std::fs;
use std::path::Path;
use std::process::Command;

fn simulate(directory: &Path, arguments: &str) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_primacy-sim"));
    let output =
        command.current_dir(directory).args(arguments.split(' ')).output().expect("the simulator starts");
    (output.status.code(), String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned())
}

#[test]
fn the_last_line_agrees_with_the_exit_code() {
    for (arguments, code, start) in [
        ("run --seed 1", 0, "passed: seed 1,"),
        ("run --defaults --seed 1", 0, "passed: seed 7000000000001,"),
        ("sweep --seeds 0..100 --seconds 6", 0, "passed: "),
        ("sweep --coverage --seeds 7000000000000..7000000000001", 1, "FAILED: the sweep's coverage"),
        ("sweep --seeds 0..1 --cluster absent.yml", 2, "error: could not read absent.yml"),
    ] {
        let (found, text) = simulate(Path::new("."), arguments);
        assert!(
            found == Some(code) && text.lines().last().unwrap().starts_with(start),
            "{arguments}: {text}"
        );
    }
}

#[test]
fn a_sweep_uses_the_settings_in_the_files() {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("sweep");
    fs::create_dir_all(&directory).unwrap();
    for (dcs, tags, loss) in [
        ("synchronous_mode: off, ttl: 30, retry_timeout: 10", "", "lost as permitted"),
        ("synchronous_mode: on, synchronous_mode_strict: true", "", "none lost"),
        ("synchronous_mode: quorum", "nofailover: true", "none lost"),
    ] {
        fs::write(directory.join("1.yml"), format!("name: db1\nbootstrap: {{dcs: {{{dcs}}}}}")).unwrap();
        fs::write(directory.join("2.yml"), format!("name: db2\ntags: {{{tags}}}")).unwrap();
        let (code, text) = simulate(&directory, "sweep --seeds 0..20 --cluster 1.yml 2.yml");
        assert!(code == Some(0) && text.contains(loss) && text.contains("2 in 20 seeds"), "{dcs}: {text}");
    }
}
