//! The pooler on the client host, which an operator maintains by the manual.

use anyhow::{Result, ensure};

use super::oracles::{Oracle, PATIENCE};
use super::plan::{Operation, Step};
use super::state::Life;
use crate::application::PoolerHost;
use crate::cluster::Node;
use crate::lab::shell::{Job, retry, wait_until};

impl Life<'_> {
    /// Sets up the pooler, if the plan has one. An earlier one is removed.
    pub(crate) fn set_up_pooler(&mut self) -> Result<()> {
        self.pooler = None;
        if self.plan.has_pooler {
            self.transcript.comment("the client host runs `primacy setup-proxy --pooler`");
            let host = PoolerHost::start(self.cluster, self.cluster.client(), &self.primary()?);
            self.pooler = Some(Oracle::Pooler.judge(host)?);
        }
        Ok(())
    }

    /// Starts a client that may see no error in this `step`. A rotation begins on `node`, up to the new key of the pooler.
    pub(crate) fn begin_pooled_step(&self, step: &Step, node: &Node) -> Result<Option<Job>> {
        use Operation::{Backup, Join, Remove, Restart, Rotation, Switchover, Upgrade, Verification};
        let is_planned = matches!(
            step.operation,
            Join | Remove | Switchover | Restart | Rotation | Backup | Verification | Upgrade
        );
        let is_undisturbed = step.fault.is_none() && step.mistake.is_none();
        let Some(pooler) = self.pooler.as_ref().filter(|_| is_planned && is_undisturbed) else {
            return Ok(None);
        };
        self.transcript.count(&"pooled-step");
        let client = pooler.spawn_writer()?;
        Oracle::Pooler
            .judge(wait_until("the client connects", PATIENCE, || Ok(pooler.metric("pool_clients")? > 0)))?;
        if step.operation == Rotation {
            self.run(node, &["rotate", "all", "--force"])?;
            self.renew_key(pooler)?;
        }
        Ok(Some(client))
    }

    pub(crate) fn end_pooled_step(&mut self, step: &Step, client: Option<Job>) -> Result<()> {
        if step.operation == Operation::LossOfAllHosts {
            self.set_up_pooler()?;
        }
        let Some(pooler) = &self.pooler else { return Ok(()) };
        if step.operation == Operation::Rotation {
            self.renew_key(pooler)?;
        }
        let commit =
            retry("a commit through the pooler", PATIENCE, || pooler.sql("", "SELECT txid_current()"));
        Oracle::Pooler.judge(commit)?;
        Oracle::Pooler.judge(client.map_or(Ok(()), check_client))
    }

    fn renew_key(&self, pooler: &PoolerHost) -> Result<()> {
        self.transcript.comment("the client host runs `primacy setup-proxy --pooler --update-ca`");
        Oracle::Pooler.judge(pooler.renew(&self.primary()?))
    }
}

fn check_client(mut client: Job) -> Result<()> {
    ensure!(client.is_running(), "a client of the pooler has failed: {}", client.text());
    Ok(())
}
