//! Reads `site` and `synchronous_cross_site`.

use super::errors::Errors;
use super::keys;
use primacy_core::policy::sites::CrossSite;
use serde_json::Value;

/// The longest name of a site, in bytes.
const NAME_BYTES_MAX: usize = 128;

/// Checks the name of a site.
///
/// # Errors
/// Describes a valid name.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_valid =
        (1..=NAME_BYTES_MAX).contains(&name.len()) && name.trim() == name && !name.contains(char::is_control);
    if is_valid {
        return Ok(());
    }
    Err(format!(
        "expected the name of a zone or data center, of 1 to {NAME_BYTES_MAX} printable characters, found {name:?}"
    ))
}

/// The member's site.
pub fn site(file: &keys::File, errors: &mut Errors) -> Option<String> {
    let name = match &file.site {
        Value::Null => return None,
        Value::String(text) if text.is_empty() => return None,
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    if let Err(why) = check_name(&name) {
        errors.push(format!("site: {why}"));
        return None;
    }
    Some(name)
}

/// The mode that `synchronous_cross_site` names.
pub fn cross_site(dcs: &keys::Dcs, errors: &mut Errors) -> CrossSite {
    let given = dcs.synchronous_cross_site();
    let mode = CrossSite::parse(given);
    if mode.is_none() {
        let names: Vec<&str> = CrossSite::ALL.iter().map(|mode| mode.name()).collect();
        errors.push(format!(
            "bootstrap.dcs.synchronous_cross_site: expected one of {}, found {given:?}",
            names.join(", ")
        ));
    }
    mode.unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn site(given: &Value, errors: &mut Errors) -> Option<String> {
        super::site(&crate::yaml::read(&json!({"site": given}).to_string()).expect("a file"), errors)
    }

    fn cross_site(given: &Value, errors: &mut Errors) -> CrossSite {
        let dcs = crate::yaml::read(&json!({"synchronous_cross_site": given}).to_string());
        super::cross_site(&dcs.expect("a section"), errors)
    }

    #[test]
    fn a_site_is_any_printable_text() {
        let mut errors = Errors::default();
        let sites = [json!("eu-west-1a"), json!(2), json!("Zürich 'b'"), json!(""), json!(null)]
            .map(|it| site(&it, &mut errors));
        assert_eq!(
            sites.each_ref().map(Option::as_deref),
            [Some("eu-west-1a"), Some("2"), Some("Zürich 'b'"), None, None]
        );
        assert!(errors.0.is_empty());
        assert_eq!([json!("a\nb"), json!("east ")].map(|it| site(&it, &mut errors)), [None, None]);
        assert_eq!(errors.0.len(), 2);
    }

    #[test]
    fn an_unknown_mode_is_an_error_that_lists_the_modes() {
        let mut errors = Errors::default();
        assert_eq!(cross_site(&json!("Prefer_Remote"), &mut errors), CrossSite::PreferRemote);
        assert_eq!(cross_site(&json!(null), &mut errors), CrossSite::PreferRemote);
        assert!(errors.0.is_empty());
        cross_site(&json!("remote"), &mut errors);
        assert!(
            errors.0[0].contains("remote_only, prefer_remote") && errors.0[0].ends_with("found \"remote\"")
        );
    }
}
