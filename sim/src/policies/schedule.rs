//! Checks [`primacy_core::policy::schedule`].

use crate::schedule::Dice;
use crate::world::World;

#[derive(Clone, Debug, Default)]
pub(super) struct Check {}

impl Check {
    pub(super) fn advance(&mut self, _world: &World, _dice: &mut Dice) -> Result<(), String> {
        Ok(())
    }
}
