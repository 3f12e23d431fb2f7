//! The copy that `primacy restore --accept` or `primacy upgrade-postgres` makes the data of the whole cluster.

use super::event::HostId;
use super::output::StepOutput;
use super::postgres::Data;
use super::state::World;
use primacy_core::instance::{Failure, Operation};
use primacy_core::policy::restore::RESTORED;
use primacy_core::store::{Request, Txn, WalSeal};
use primacy_core::{Epoch, lineage};

impl World {
    /// Applies the transaction that switches to `copy`, and returns whether it has committed. Only a restore `may_lose` commits.
    pub(crate) fn switch_to(
        &mut self,
        copy: &Data,
        may_lose: bool,
        txn: Txn,
        output: &mut StepOutput,
    ) -> bool {
        let (_, Some((revision, records))) = self.store.answer(&Request::Transact(txn)) else { return false };
        self.record.promotions.extend(copy.timeline().map(|timeline| (timeline.epoch, *timeline)));
        // The operator has accepted the loss of exactly the commits that the copy lacks.
        for commits in
            [&mut self.record.acknowledged, &mut self.record.promised].into_iter().filter(|_| may_lose)
        {
            commits.retain(|(epoch, by), end| {
                copy.reaches(*epoch, *by).inspect(|reached| *end = (*end).min(*reached)).is_some()
            });
        }
        self.record.beaten = self.now;
        self.notify_watches(revision, &records, output);
        true
    }

    fn restore_mark(&self) -> Option<&WalSeal> {
        self.store.view.wal_seals.values().find(|seal| seal.member.as_str() == RESTORED).map(|it| &**it)
    }

    /// Whether `data` is from before the switch.
    pub(crate) fn is_replaced(&self, data: &Data) -> bool {
        self.restore_mark().is_some_and(|mark| data.timelines.iter().all(|it| it.epoch != mark.epoch))
    }

    /// The copy that `host` has made, unless it has installed that.
    pub(super) fn waiting_copy(&self, host: HostId) -> Option<Data> {
        let mark = self.restore_mark()?;
        let path = lineage::path(&self.store.view, mark.epoch)?;
        let timelines = path.iter().filter_map(|(epoch, _)| self.record.promotions.get(epoch)).copied();
        let (timelines, end, checkpoint): (Vec<_>, _, Epoch) =
            (timelines.collect(), mark.position.lsn, mark.epoch);
        let (source, system) = (timelines.last()?.by, self.store.view.initialize.as_ref()?.system?);
        let machine = &self.hosts[usize::from(host)];
        let is_installed = machine.saved.lineage.iter().any(|it| it.0 == mark.epoch);
        let rule = self.store.view.quorum_record.as_ref().filter(|rule| rule.epoch == mark.epoch);
        let is_linked = rule.is_some_and(|rule| rule.quorum.members.contains_key(self.setup.name(host)));
        ((host == source || is_linked) && !is_installed).then(|| Data {
            system,
            timelines,
            end,
            checkpoint,
            signal: true,
            ..Data::new(host)
        })
    }

    /// Moves the accepted copy into the vacant data directory.
    pub(super) fn install_copy(&mut self, host: HostId, operation: &Operation) -> Result<(), Failure> {
        let copy = self.waiting_copy(host).ok_or(Failure::TimedOut)?;
        let machine = self.host(host);
        if machine.postgres.data.is_some() || machine.postgres.full {
            return Err(Failure::TimedOut);
        }
        (machine.postgres.data, machine.saved) = (Some(copy), operation.saved.clone());
        Ok(())
    }
}
