//! Records the conditions that a step of the model breaks. The step takes effect in any case.

use super::model::Model;

impl Model {
    pub(super) fn rule(&mut self, name: &'static str, holds: bool) {
        if !holds {
            self.broken.push(name);
        }
    }

    pub(super) fn assume(&mut self, name: &'static str, holds: bool) {
        self.rule(name, holds);
    }
}

/// Whether only durability depends on the condition of this name.
pub fn is_about_wal(condition: &str) -> bool {
    condition.starts_with("wal-")
}
