//! Runs cargo-semver-checks on every library crate of the released commits.
//!
//! The tool would build each crate's dependencies anew, so the script gives it rustdoc's JSON from the shared target directory.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use anyhow::{Context, Result};

use super::released::export;
use crate::system::command::cargo;
use crate::system::paths;
use crate::system::released::{ALL, FIRST, Release};

/// This version needs Rust 1.93 or later.
const VERSION: &str = "0.51.0";

/// JSON output is unstable. Setting the variable for cargo would rebuild the dependencies whose build scripts read it.
const RUSTDOC: &str = "#!/bin/sh\nRUSTC_BOOTSTRAP=1 exec rustdoc \"$@\"\n";

/// The second release added these variants to exhaustive enums of the first, so no later release can match both.
const ADDED_IN_SECOND: &str = "variant Fault:PrimarySlows
variant Fault:RestoreDrill
variant Fault:SqlReturns
variant Fault:StandbyLosesSql
variant FaultKind:PrimarySlow
variant FaultKind:RestoreDrill
variant FaultKind:StandbyWithoutSql";

/// Runs in the repository. `$0` is the step's directory, and each argument has the form `COMMIT CRATE...`.
const SCRIPT: &str = r##"
CARGO_PROFILE_DEV_DEBUG=false cargo install --quiet --debug --locked --version "$VERSION" --root "$0" --target-dir "$0/build" cargo-semver-checks
rm -rf "$0/build"
flags='["-Zunstable-options", "--output-format=json", "--document-private-items", "--document-hidden-items", "--cap-lints=allow"]'
document() {
    rm -rf "$0/../doc" "$0/$2"
    RUSTDOC="$0/rustdoc" cargo doc --quiet --workspace --lib --no-deps --manifest-path "$1/Cargo.toml" \
        --target-dir "$0/.." --config "build.rustdocflags=$flags"
    mv "$0/../doc" "$0/$2"
}
document . current
# The tool would report the hidden aliases of renamed items as removed.
sed -i 's/"#\[doc(hidden)\]"/"#[allow(unused)]"/g' "$0"/current/*.json
failed=
for release; do
    commit=${release%% *}
    document "$0/source-$commit" "$commit"
    for crate in ${release#* }; do
        echo "$crate against $commit"
        "$0/bin/cargo-semver-checks" semver-checks --release-type minor --color never \
            --baseline-rustdoc "$0/$commit/$crate.json" --current-rustdoc "$0/current/$crate.json" > "$0/report" && continue
        cat "$0/report"
        findings=$(sed -n '/^Failed in:/,/^$/s/^  //p' "$0/report" | sed 's/ in .*//' | LC_ALL=C sort)
        [ "$crate@$commit $findings" = "$EXPECTED" ] || failed="$failed $crate@$commit"
    done
done
[ -z "$failed" ] || { echo "incompatible:$failed"; exit 1; }
"##;

pub(super) fn check() -> Result<Command> {
    check_against(ALL)
}

pub(super) fn check_latest() -> Result<Command> {
    check_against(&ALL[ALL.len() - 1..])
}

fn check_against(releases: &[Release]) -> Result<Command> {
    let directory = paths::target().join("semver");
    let mut command = Command::new("sh");
    command.args(["-ec", SCRIPT]).arg(&directory).env("VERSION", VERSION).current_dir(paths::repository());
    command.env("EXPECTED", format!("primacy_sim@{} {ADDED_IN_SECOND}", FIRST.commit));
    for (variable, _) in cargo().get_envs() {
        command.env_remove(variable);
    }
    for &release in releases {
        let manifest = export(release, &directory.join(format!("source-{}", release.commit)))?;
        let dependencies = manifest["workspace"]["dependencies"].as_table().context("no dependencies")?;
        let libraries = dependencies.iter().filter(|(_, dependency)| dependency.get("path").is_some());
        let names: Vec<_> = libraries.map(|(name, _)| name.replace('-', "_")).collect();
        command.arg(format!("{} {}", release.commit, names.join(" ")));
    }
    fs::write(directory.join("rustdoc"), RUSTDOC)?;
    fs::set_permissions(directory.join("rustdoc"), fs::Permissions::from_mode(0o755))?;
    Ok(command)
}
