//! `primacy adopt`, `remove` and `rebuild-store`. [`primacy_features::offline`] does the work, and asks its questions through [`Terminal`].

use super::adopt_args::AdoptArgs;
use super::args::{Cluster, RebuildArgs, RemoveArgs};
use super::cluster::{settings, source};
use super::failure::Failure;
use super::terminal::{confirm_loss, notify, print, print_line, prompt};
use crate::daemon::checks;
use primacy_features::offline::adopt::{self, Adoption, Report};
use primacy_features::offline::{Operator, rebuild, remove};
use primacy_member::host::service_user::become_owner_of;
use primacy_member::settings::Settings;

/// The operator at the terminal.
pub(super) struct Terminal;

impl Operator for Terminal {
    fn notify(&self, text: &str) {
        notify(text);
    }

    fn print(&self, text: &str) -> Result<(), Failure> {
        print(text)
    }

    fn confirm_loss(&self, accept_loss: bool, warning: &str, question: &str) -> Result<(), Failure> {
        confirm_loss(accept_loss, warning, question)
    }

    fn prompt(&self, question: &str) -> Option<String> {
        prompt(question)
    }
}

pub(super) async fn adopt(cluster: &Cluster, args: &AdoptArgs) -> Result<(), Failure> {
    become_owner_of(&settings(cluster)?.postgres.data_dir)?;
    let adoption = Adoption {
        operator: &Terminal,
        file: source(cluster),
        settings: settings(cluster)?,
        check_host: |settings, report| Box::pin(check_host(settings, report)),
        dry_run: args.dry_run,
        accept_loss: args.accept_loss,
        exclude: args.exclude.clone(),
    };
    if args.hold_dns {
        adopt::dns::hold(&adoption).await
    } else if args.revert {
        adopt::revert::run(&adoption).await
    } else if args.unregister {
        adopt::debian::unregister(&adoption).await
    } else if args.running {
        adopt::running::run(&adoption).await?;
        adopt::debian::offer(&adoption).await
    } else {
        adopt::stopped::run(&adoption).await?;
        adopt::debian::offer(&adoption).await
    }
}

/// An agent that cannot start would leave the adopted cluster without a manager.
async fn check_host(settings: &Settings, report: &mut Report) {
    let findings = checks::findings(settings, true).await.into_iter();
    let blockers = findings.filter(|found| found.stops_agent || found.name == "pg_hba");
    report.blockers.extend(blockers.map(|found| found.message));
    report.ignored.clone_from(&settings.ignored);
    report.ignored.extend(checks::ignored(settings).await.iter().map(ToString::to_string));
}

pub(super) async fn rebuild(args: &RebuildArgs) -> Result<(), Failure> {
    rebuild::run(&Terminal, settings(&args.cluster)?, &args.hosts, args.accept_loss).await
}

pub(super) async fn remove(args: &RemoveArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let removal = remove::Removal {
        confirm: args.confirm.clone(),
        for_restore: args.for_restore,
        exclude: args.exclude.clone(),
    };
    remove::run(&Terminal, &settings, &removal).await?;
    print_line(&format!("removed cluster {} from {}", settings.scope, primacy_member::settings::STORE))
}
