//! On a leader, examines on request what a switchover would lose.

use crate::context::Context;
use crate::replication::slot_survival::{ask_standbys, consumers_slots, inventory, update_positions};
use crate::replication::unlisted_slots::UnlistedUpkeep;
use crate::timing::probe_deadline;
use primacy_core::Name;
use primacy_member::status::losses::SwitchoverLosses;
use primacy_postgres::{Error, StoredSlot};

/// Runs until the agent exits.
pub(super) async fn run(ctx: Context, unlisted: UnlistedUpkeep) {
    while let Some(requester) = ctx.status.losses.next_request().await {
        if !requester.is_closed() {
            // The requester may have given up meanwhile.
            let _ = requester.send(examine(&ctx, &unlisted).await.map_err(|error| error.to_string()));
        }
    }
}

async fn examine(ctx: &Context, unlisted: &UnlistedUpkeep) -> Result<SwitchoverLosses, Error> {
    let settings = ctx.settings();
    let local = ctx.postgres.list_slots(probe_deadline()).await?;
    let may_lead = local.timeline.is_some() || ctx.is_standby_cluster();
    if !may_lead || !ctx.status.node_is(|node| node.lease().is_some()) {
        return Err(Error::Unfit("this member is not the leader".to_owned()));
    }
    // The standbys learn of a new slot only from this list.
    unlisted.on_leader(&local).await?;
    let unlisted = ctx.status.unlisted_slots.get();
    let must_survive = |slot: &StoredSlot| {
        let name = &slot.name;
        let is_configured =
            settings.slots.permanent.contains(name) || settings.slots.logical.contains_key(name);
        (is_configured || unlisted.contains(name)) && local.get(name).is_some_and(|it| !it.invalidated)
    };
    let mut slots = consumers_slots(ctx)?;
    slots.retain(must_survive);

    let mut losses = SwitchoverLosses::default();
    if !slots.is_empty() {
        let members =
            ctx.directory.get().members.keys().map(|name| Name::from(name.as_str())).collect::<Vec<_>>();
        let others = members.iter().filter(|name| **name != settings.name);
        let standbys = ask_standbys(ctx, others, probe_deadline()).await;
        update_positions(ctx, &mut slots).await?;
        let copies = inventory(ctx, &slots, &standbys).copies;
        losses.copies = copies.into_iter().map(|(name, slots)| (name.to_string(), slots)).collect();
    }
    for slot in slots {
        let names = if slot.is_logical { &mut losses.logical_slots } else { &mut losses.physical_slots };
        names.insert(slot.name);
    }
    if !settings.expendable_unlogged_tables {
        losses.unlogged_tables = ctx.postgres.unlogged_tables_with_rows(probe_deadline()).await?;
    }
    Ok(losses)
}
