//! Installs the simulator and the model checker as `cargo install --git` does, without `--cfg madsim`, and runs them in an empty
//! directory.

use std::process::Command;

use anyhow::Result;

use crate::system::paths;

/// Runs in the repository. `$0` is the installation prefix.
const SCRIPT: &str = r#"
for crate in sim model; do
    CARGO_ENCODED_RUSTFLAGS= cargo install --quiet --debug --force --locked --path $crate --root "$0" --target-dir "$0/target"
done
PATH="$0/bin:$PATH"
empty=$(mktemp -d)
cd "$empty"
primacy-sim scenario
primacy-sim replay seed-832 | tail -n 1 | grep 'the plan passes'
primacy-sim sweep --seeds 0..4
primacy-sim exhaust --every 1000 steady
primacy-sim driver 2>&1 | grep 'cfg madsim'
primacy-sim bugs 2>&1 | grep 'clone the repository'
primacy-model --help > /dev/null
# This fails if a command has written a file.
rmdir "$empty"
"#;

pub(super) fn check() -> Result<Command> {
    let mut command = Command::new("sh");
    command.args(["-ec", SCRIPT]).arg(paths::target().join("installed")).current_dir(paths::repository());
    Ok(command)
}
