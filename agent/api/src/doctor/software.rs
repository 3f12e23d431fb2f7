//! Compares the locales, collations and extensions of a member's host with the databases and with the primary's.

use primacy_postgres::SoftwareReport;

/// The most databases that a message names.
const NAMES_MAX: usize = 3;

/// The most indexes of one database that a message names.
const INDEXES_MAX: usize = 50;

/// What would not work if the member with the report `own` were the primary.
pub(super) fn problems(own: &SoftwareReport, primary: Option<&SoftwareReport>) -> Vec<String> {
    let lacking = own.problems.iter().map(|(problem, names)| format!("{problem} ({})", databases(names)));
    let different = own.versions.iter().filter_map(|(object, version)| {
        let other = primary?.versions.get(object).filter(|other| *other != version)?;
        Some(format!("the {object} has version {version}, but {other} on the primary"))
    });
    lacking.chain(different).collect()
}

pub(super) fn indexes_to_rebuild(report: &SoftwareReport) -> String {
    let of_database = |(database, names): (&String, &Vec<String>)| match names.split_at_checked(INDEXES_MAX) {
        Some((shown, more)) if !more.is_empty() => {
            format!("{} and {} more in database {database}", shown.join(", "), more.len())
        }
        _ => format!("{} in database {database}", names.join(", ")),
    };
    let lists: Vec<String> = report.indexes_to_rebuild.iter().map(of_database).collect();
    format!(
        "a major upgrade has changed the collation of these indexes, so they can miss rows and admit duplicates: {}",
        lists.join("; ")
    )
}

pub(super) fn databases(names: &[String]) -> String {
    match names.len() {
        1 => format!("database {}", names[0]),
        ..=NAMES_MAX => format!("databases {}", names.join(", ")),
        count => format!("databases {} and {} more", names[..NAMES_MAX].join(", "), count - NAMES_MAX),
    }
}
