//! Compares the locales, collations and extensions of a member's host with the databases and with the primary's.

use primacy_postgres::SoftwareReport;

/// The most databases that a message names.
const NAMES_MAX: usize = 3;

/// What would not work if the member with the report `own` were the primary.
pub(super) fn problems(own: &SoftwareReport, primary: Option<&SoftwareReport>) -> Vec<String> {
    let lacking = own.problems.iter().map(|(problem, names)| format!("{problem} ({})", databases(names)));
    let different = own.versions.iter().filter_map(|(object, version)| {
        let other = primary?.versions.get(object).filter(|other| *other != version)?;
        Some(format!("the {object} has version {version}, but {other} on the primary"))
    });
    lacking.chain(different).collect()
}

pub(super) fn databases(names: &[String]) -> String {
    match names.len() {
        1 => format!("database {}", names[0]),
        ..=NAMES_MAX => format!("databases {}", names.join(", ")),
        count => format!("databases {} and {} more", names[..NAMES_MAX].join(", "), count - NAMES_MAX),
    }
}
