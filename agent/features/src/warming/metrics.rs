//! The metrics of cache warming.

use crate::warming::state::Report;
use primacy_member::metrics::Page;
use primacy_member::settings::Settings;

/// Renders the metrics; nothing if warming is disabled.
pub fn metrics(report: Report, settings: &Settings) -> String {
    let mut page = Page::of_member("primacy_warming_", settings);
    if settings.warming_rate.is_some() {
        page.put("listed_bytes", "Size of the primary's most used pages", report.listed_bytes);
        page.put("cached_bytes", "Part of those pages that this standby has cached", report.cached_bytes);
        page.put("read_bytes_total", "Data that warming has read from storage", report.read_bytes);
        page.flag("serves_reads", "1 if this standby loads pages only into free memory", report.serves_reads);
        page.flag("failing", "1 if the last round of warming failed; see the log", report.is_failing);
    }
    page.text
}
