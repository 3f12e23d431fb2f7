//! Runs each target of `tests/fuzz` with cargo-fuzz. The corpus and failing inputs stay in `target/fuzz`.

use std::process::Command;

use anyhow::Result;

use crate::system::paths;

/// Runs in the repository. `$0` is the step's directory. The parsers are safe Rust, and a sanitizer would need a nightly compiler.
const SCRIPT: &str = r#"
CARGO_PROFILE_DEV_DEBUG=false cargo install --quiet --debug --locked --version 0.13.1 --root "$0" cargo-fuzz
PATH="$0/bin:$PATH"
seed() { mkdir -p "$0/corpus/$1" && split --lines=1 - "$0/corpus/$1/${2:-seed}-"; }
cat agent/guard/tests/fixtures/*.jsonl | seed guard_message
cat agent/fixtures/*/etcd.tsv | sed 's,^/service/[a-z]*/,/service/case/,' | seed store_record
for file in tests/fuzz/seeds/*; do seed "$(basename "$file")" < "$file"; done
sed 's,^,/service/case/primacy/procedure\t,' agent/fixtures/*/procedures.jsonl | seed store_record procedure
cat agent/fixtures/*/data.upgrade/bundle | seed upgrade_manifest
seed join_token < agent/fixtures/v1-init/token
printf '1\t0/3000000\treason\n' | seed history_file
for target in $(cargo fuzz list --fuzz-dir tests/fuzz); do
    echo "fuzzing $target"
    mkdir -p "$0/corpus/$target"
    cargo fuzz run --fuzz-dir tests/fuzz --target-dir "$0/build" --sanitizer none --dev "$target" "$0/corpus/$target" -- \
        -max_total_time=300 -timeout=10 -verbosity=0 -print_funcs=0 -print_final_stats=1 -artifact_prefix="$0/$target-"
done
"#;

pub(super) fn run() -> Result<Command> {
    let mut command = Command::new("sh");
    command.args(["-ec", SCRIPT]).arg(paths::target().join("fuzz")).current_dir(paths::repository());
    Ok(command)
}
