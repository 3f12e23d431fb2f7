//! Slots that the agent has not created, and `ignore_slots`.
//!
//! Nothing advances the slots that a former primary has left, so they retain WAL forever. They are dropped only if the
//! operator has listed the slots to keep, and never on a leader, where a consumer may merely be disconnected.

use alloc::string::String;

/// An entry of `ignore_slots`. It matches a slot that has all the given properties.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotPattern {
    /// The slot's name.
    pub name: Option<String>,
    /// Whether the slot is logical.
    pub logical: Option<bool>,
    /// The database of a logical slot.
    pub database: Option<String>,
    /// The output plugin of a logical slot.
    pub plugin: Option<String>,
}

/// An inactive slot on a standby that streams from the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IdleSlot<'a> {
    /// The slot's name.
    pub name: &'a str,
    /// The database and the output plugin of a logical slot.
    pub decoding: Option<(&'a str, &'a str)>,
    /// It is a failover slot of PostgreSQL 17 or later.
    pub failover: bool,
    /// It keeps PostgreSQL's slot synchronization from copying the leader's failover slot of the same name.
    pub blocks_synchronization: bool,
}

impl IdleSlot<'_> {
    /// Whether an entry of `ignore_slots` matches.
    pub fn is_ignored(&self, ignored: &[SlotPattern]) -> bool {
        let fits = |given: &Option<String>, actual| given.is_none() || given.as_deref() == actual;
        ignored.iter().any(|pattern| {
            fits(&pattern.name, Some(self.name))
                && pattern.logical.is_none_or(|logical| logical == self.decoding.is_some())
                && fits(&pattern.database, self.decoding.map(|(database, _)| database))
                && fits(&pattern.plugin, self.decoding.map(|(_, plugin)| plugin))
        })
    }

    /// Whether to drop this slot, which the agent does not manage.
    pub fn must_drop(&self, ignored: &[SlotPattern]) -> bool {
        self.blocks_synchronization || !(self.failover || ignored.is_empty() || self.is_ignored(ignored))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_slots_that_ignore_slots_omits_are_dropped() {
        let physical = IdleSlot { name: "a", ..IdleSlot::default() };
        let logical = IdleSlot { name: "b", decoding: Some(("shop", "pgoutput")), ..physical };
        let failover = IdleSlot { failover: true, ..logical };
        let dropped = |ignored: &[SlotPattern]| [physical, logical, failover].map(|it| it.must_drop(ignored));
        let any = SlotPattern::default;
        assert_eq!(dropped(&[]), [false; 3]);
        assert_eq!(dropped(&[SlotPattern { name: Some("c".into()), ..any() }]), [true, true, false]);
        assert_eq!(dropped(&[SlotPattern { logical: Some(false), ..any() }]), [false, true, false]);
        let shop = SlotPattern { database: Some("shop".into()), ..any() };
        assert_eq!(dropped(&[SlotPattern { plugin: Some("x".into()), ..shop.clone() }]), [true, true, false]);
        assert_eq!(dropped(&[shop]), [true, false, false]);
        assert!(IdleSlot { blocks_synchronization: true, ..failover }.must_drop(&[]));
    }
}
