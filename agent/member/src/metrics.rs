//! A writer for the Prometheus text format.

use crate::settings::Settings;
use std::fmt::{Display, Write};

/// A page of metrics that share a prefix and some labels.
pub struct Page {
    prefix: &'static str,
    /// The labels that every metric has.
    labels: String,
    /// The metric that was begun last.
    name: String,
    /// The lines so far.
    pub text: String,
}

impl Page {
    /// An empty page. Its metrics have the label `scope`, and `name` if they describe a member.
    pub fn new(prefix: &'static str, scope: &str, member: Option<&str>) -> Page {
        let name = member.map(|name| format!(",name=\"{name}\"")).unwrap_or_default();
        Page { prefix, labels: label("scope", scope) + &name, name: String::new(), text: String::new() }
    }

    /// An empty page for the member with these `settings`.
    pub fn of_member(prefix: &'static str, settings: &Settings) -> Page {
        Page::new(prefix, &settings.scope, Some(settings.name.as_str()))
    }

    /// Begins a metric. Totals and Patroni's WAL positions are counters, and all others are gauges.
    pub fn begin(&mut self, name: &str, help: &str) {
        let kind = if name.ends_with("_total") || name.ends_with("_location") { "counter" } else { "gauge" };
        self.name = format!("{}{name}", self.prefix);
        // Writing to a `String` cannot fail.
        let _ = writeln!(self.text, "# HELP {0} {help}\n# TYPE {0} {kind}", self.name);
    }

    /// Adds a value with further labels to the metric that was begun last.
    pub fn sample(&mut self, labels: &[(&str, &str)], value: impl Display) {
        let more: String = labels.iter().map(|(name, value)| format!(",{}", label(name, value))).collect();
        let _ = writeln!(self.text, "{}{{{}{more}}} {value}", self.name, self.labels);
    }

    /// Adds a metric with a single value.
    pub fn put(&mut self, name: &str, help: &str, value: impl Display) {
        self.begin(name, help);
        self.sample(&[], value);
    }

    /// Adds a metric that is 0 or 1.
    pub fn flag(&mut self, name: &str, help: &str, on: bool) {
        self.put(name, help, u8::from(on));
    }
}

fn label(name: &str, value: &str) -> String {
    format!("{name}=\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}
