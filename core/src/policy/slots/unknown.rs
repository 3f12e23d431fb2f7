//! `ignore_slots`, and the slots on a standby that are not copies of the leader's.
//!
//! A consumer may use such a slot on that standby. It is therefore dropped only if the operator has listed the slots to keep.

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

/// The facts about a slot that decide whether it is kept.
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

    /// Whether an entry of `ignore_slots` could match the slot `name` of a stopped server, whose database and plugin are unknown.
    pub fn may_be_ignored(name: &str, is_logical: bool, ignored: &[SlotPattern]) -> bool {
        ignored.iter().any(|pattern| {
            let needs_decoding = pattern.database.is_some() || pattern.plugin.is_some();
            pattern.name.as_ref().is_none_or(|given| given == name)
                && pattern.logical.is_none_or(|logical| logical == is_logical)
                && (is_logical || !needs_decoding)
        })
    }

    /// Whether to drop this idle slot of a streaming standby, which the agent does not manage.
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
