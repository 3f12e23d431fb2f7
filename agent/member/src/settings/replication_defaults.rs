//! The defaults for replication that differ from Patroni's, and from those of an earlier configuration that lacks their keys.

use super::Settings;
use primacy_core::Strict;

impl Settings {
    /// Describes each such default that applies to this cluster, with the setting that overrides it.
    pub fn replication_defaults(&self) -> Vec<&'static str> {
        let is_absent = |key: &str| self.dynamic.get(key).is_none_or(serde_json::Value::is_null);
        let mut defaults = Vec::new();
        if self.core.acks == 0 {
            return defaults;
        }
        if is_absent("synchronous_mode") {
            defaults.push(
                "synchronous_mode is not set, so each commit waits for a standby (quorum); `synchronous_mode: off` keeps \
                 replication asynchronous",
            );
        }
        if self.core.strict == Strict::Automatic {
            defaults.push(
                "synchronous_mode_strict is not set, so a cluster with a spare standby blocks commits while too few standbys \
                 stream; `synchronous_mode_strict: false` lets the primary commit alone",
            );
        }
        if self.site.is_some() && is_absent("synchronous_cross_site") {
            defaults.push(
                "synchronous_cross_site is not set, so commits wait for a standby in another site (prefer_remote); \
                 `synchronous_cross_site: any` ignores the sites",
            );
        }
        defaults
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(site: &str, dcs: &str) -> Vec<&'static str> {
        let file = format!(
            "{{scope: s, name: a, site: '{site}', etcd3: {{host: '127.0.0.1:2379'}}, restapi: {{listen: '127.0.0.1:8008'}}, \
             postgresql: {{data_dir: /d, listen: '127.0.0.1:5432'}}, bootstrap: {{dcs: {{{dcs}}}}}}}"
        );
        let defaults = Settings::parse(&file).expect("a valid file").replication_defaults();
        defaults.into_iter().filter_map(|text| text.split(' ').next()).collect()
    }

    #[test]
    fn only_defaults_with_an_effect_are_listed() {
        assert_eq!(
            keys("east", ""),
            ["synchronous_mode", "synchronous_mode_strict", "synchronous_cross_site"]
        );
        assert_eq!(keys("", "synchronous_mode: on"), ["synchronous_mode_strict"]);
        assert!(keys("east", "synchronous_mode: off").is_empty());
        assert!(keys("", "synchronous_mode: quorum, synchronous_mode_strict: false").is_empty());
    }
}
