//! `primacy adopt --hold-dns`: keeps a member in Consul's DNS while neither Patroni nor the agent answers its check.

use super::report::Report;
use super::source::{Adoption, Source};
use crate::command::failure::Failure;
use primacy_member::settings::{Settings, StoreKind};
use primacy_store::hold_consul_dns;

fn is_registered(settings: &Settings) -> bool {
    matches!(&settings.store.kind, StoreKind::Consul(consul) if consul.service.is_some())
}

/// Names the command in a dry run.
pub(super) fn advise(args: &Adoption<'_>) {
    if is_registered(&args.settings) {
        args.operator.notify(
            "Consul's DNS drops a member whose Patroni is stopped. To prevent that, pause the cluster and run \
             `primacy adopt --hold-dns` on every member before you stop Patroni.",
        );
    }
}

pub async fn hold(args: &Adoption<'_>) -> Result<(), Failure> {
    let source = Source::read(args, &mut Report::default()).await?;
    let settings = &source.settings;
    let me = &source.settings.name;
    if !is_registered(settings) {
        return args
            .operator
            .print(&format!("{me} does not have consul.register_service; nothing was changed"));
    }
    if !source.is_paused() {
        return Err(Failure::not_done(
            "the cluster is not paused, so the members' roles may change; pause it first",
        ));
    }
    args.operator.print(&if hold_consul_dns(settings).await.map_err(Failure::write_failed)? {
        format!(
            "Consul's DNS lists {me} without a health check, until Patroni or the agent next starts on it"
        )
    } else {
        format!(
            "Consul's DNS does not list {me}, so nothing was changed; if it should, start Patroni or the agent and repeat this"
        )
    })
}
