//! Both ends of `GET /diagnostics?old-directories`: the paths of the old version's files, which the operator
//! may delete after a major upgrade. A pattern would also match directories that were quarantined for other
//! reasons, and can hold the only copy of some commits.

use anyhow::{Context as _, ensure};
use primacy_instance::REPLACED_BY_UPGRADE;
use primacy_member::http;
use primacy_member::settings::Rest;
use primacy_postgres::{Postgres, QuarantinedDir};
use primacy_store::records::directory::Member;
use serde::{Deserialize, Serialize};
use std::time::Duration;

pub const QUERY: &str = "old-directories";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The body of the response.
#[derive(Serialize, Deserialize)]
pub struct Report {
    old_directories: Vec<String>,
}

/// Finds what the last upgrade has left on this member. This blocks.
pub fn find(postgres: &Postgres) -> anyhow::Result<Report> {
    let quarantined = postgres.quarantined_dirs()?;
    let paths = left_by_upgrade(&quarantined).map(QuarantinedDir::paths).unwrap_or_default();
    let mut old_directories = Vec::new();
    for path in paths {
        let text = path.to_str().with_context(|| format!("the path {} is not UTF-8", path.display()))?;
        old_directories.push(text.to_owned());
    }
    Ok(Report { old_directories })
}

/// The directory that the last upgrade has replaced, unless it must be kept. The oldest comes first.
fn left_by_upgrade(quarantined: &[QuarantinedDir]) -> Option<&QuarantinedDir> {
    last_replaced(quarantined).filter(|dir| obstacle(dir).is_none())
}

/// The directory that the last upgrade has replaced.
pub(super) fn last_replaced(quarantined: &[QuarantinedDir]) -> Option<&QuarantinedDir> {
    quarantined.iter().rfind(|dir| dir.manifest.aside.why == REPLACED_BY_UPGRADE)
}

/// Why such a directory must be kept.
pub(super) fn obstacle(dir: &QuarantinedDir) -> Option<&'static str> {
    let loss = dir.manifest.aside.loss.as_ref();
    if loss.is_some_and(|loss| loss.transactions > 0 || loss.prepared > 0 || !loss.missing.is_empty()) {
        return Some("it may have transactions that the cluster lacks");
    }
    dir.was_started().then_some("a server has run on it since the upgrade")
}

/// Asks a member for its paths.
///
/// # Errors
/// If the member does not answer, or has not replaced its data directory yet.
pub async fn ask(rest: &Rest, member: &Member) -> anyhow::Result<Vec<String>> {
    let endpoint = member.api_endpoint().context("it has no REST address")?;
    let response = http::query(rest, &endpoint, &format!("/diagnostics?{QUERY}"), REQUEST_TIMEOUT).await;
    let (code, body) = response.with_context(|| format!("cannot reach its agent at {endpoint}"))?;
    ensure!(code == 200, "{body}");
    let report = serde_json::from_str::<Report>(&body).ok().context("its response is unreadable")?;
    Ok(report.old_directories)
}

#[cfg(test)]
mod tests {
    use super::*;
    use primacy_postgres::{Loss, Manifest, QuarantineInfo};

    fn quarantined(seconds: u64, why: &str, loss: Option<Loss>) -> QuarantinedDir {
        let aside = QuarantineInfo { why: why.to_owned(), loss, ..QuarantineInfo::default() };
        let manifest =
            Manifest { from: "/data".into(), bytes: None, elsewhere: Vec::new(), boot: None, aside };
        QuarantinedDir { path: format!("/data.aside-{seconds}").into(), seconds, manifest }
    }

    #[test]
    fn only_the_directory_of_the_last_upgrade_is_offered() {
        let dirs = [
            quarantined(1, REPLACED_BY_UPGRADE, None),
            quarantined(2, "`primacy restore --accept` has replaced it", None),
            quarantined(3, "`primacy upgrade-postgres` has replaced it", None),
            quarantined(4, "it diverged from the leader's history at 0/3000000", None),
        ];
        assert_eq!(left_by_upgrade(&dirs), Some(&dirs[2]));
        assert_eq!(left_by_upgrade(&dirs[3..]), None);
    }

    #[test]
    fn a_directory_with_lost_commits_is_not_offered() {
        let loss = Loss { transactions: 1, ..Loss::default() };
        assert_eq!(left_by_upgrade(&[quarantined(1, REPLACED_BY_UPGRADE, Some(loss))]), None);
    }
}
