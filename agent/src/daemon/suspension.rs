//! Adapts the default `suspend_timeout` to what the guard may do on this host.

use primacy_core::Span;
use primacy_member::settings::Settings;

/// Shortens the default suspension if clients cannot be made to notice it. They would wait for a replaced
/// primary until it ends.
pub(super) fn limit_suspension(settings: &mut Settings) {
    const UNNOTICED_TIMEOUT: Span = Span::secs(5);
    if !settings.has_suspend_timeout && !primacy_guard::permissions::can_silence() {
        settings.core.suspend_timeout = Some(UNNOTICED_TIMEOUT);
    }
}
