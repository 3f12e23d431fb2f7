//! `primacy etcd`: shows and administers etcd.

mod recover;
mod status;

use super::args::Cluster;
use super::cluster::{check_member, read_store, settings};
use super::etcd_args::{Config, EtcdCommand};
use super::failure::Failure;
use super::terminal::{confirm, notify, print_line};
use primacy_features::managed_etcd;
use primacy_member::host::service_user;
use primacy_member::settings::Settings;

pub(super) async fn run(command: &EtcdCommand) -> Result<(), Failure> {
    let cluster = |config: &Config| Cluster { config: config.config.clone(), ..Cluster::default() };
    let read = |config: &Config| check_member(&cluster(config)).and_then(|()| settings(&cluster(config)));
    // Root must not write to, or take a process ID from, a directory in which the agent's user can place links.
    let read_as_owner = |config: &Config| {
        let settings = read(config)?;
        if let Some(etcd) = settings.store.managed.as_ref().filter(|etcd| etcd.data_dir.exists()) {
            service_user::become_owner_of(&etcd.data_dir)?;
        }
        Ok::<_, Failure>(settings)
    };
    match command {
        EtcdCommand::Status { config, format } => status::run(&settings(&cluster(config))?, *format).await,
        EtcdCommand::Leave { config, force } => leave(&read_as_owner(config)?, *force).await,
        EtcdCommand::Remove { config, member, force } => remove(&read(config)?, member, *force).await,
        EtcdCommand::Snapshot { config, file } => {
            let bytes = managed_etcd::save_snapshot(&read(config)?, file).await?;
            print_line(&format!("saved {} ({})", file.display(), status::size(bytes)))
        }
        EtcdCommand::Defrag { config } => {
            let report = |name: &str, before, after| {
                // A closed stdout must not end the command while it holds etcd's maintenance lock.
                let _ = print_line(&format!("{name}: {} -> {}", status::size(before), status::size(after)));
            };
            Ok(managed_etcd::defragment(&read(config)?, report).await?)
        }
        EtcdCommand::Recover { config, snapshot, hosts, accept_loss } => {
            recover::run(&read_as_owner(config)?, snapshot.as_deref(), hosts, *accept_loss).await
        }
        EtcdCommand::Stop { config } => {
            let settings = read_as_owner(config)?;
            managed_etcd::check_restart(&settings)?;
            match settings.store.managed {
                Some(etcd) if managed_etcd::stop(&etcd).await? => print_line("stopped etcd"),
                Some(_) | None => Ok(()),
            }
        }
    }
}

async fn leave(settings: &Settings, force: bool) -> Result<(), Failure> {
    let me = &settings.name;
    match managed_etcd::preview_removal(settings, None).await? {
        Some(effect) => notify(&format!("{effect}.")),
        None => notify(&format!("{me} runs no etcd member now; this keeps it from joining later.")),
    }
    // In the removal of a member, the next step deletes its data directory.
    if read_store(settings).await?.view.quorum_record.is_some_and(|active| active.leader == *me) {
        notify(&format!(
            "warning: {me} is the last leader, so its data directory may hold the only copy of some commits; keep it until \
             another member is the primary"
        ));
    }
    confirm(force, &format!("Take {me} out of the etcd cluster and stop its etcd?"))?;
    report_removal(me.as_str(), managed_etcd::leave(settings).await?)
}

async fn remove(settings: &Settings, member: &str, force: bool) -> Result<(), Failure> {
    let unknown = || {
        Failure::not_done(format!("etcd has no member {member:?}; `primacy etcd status` lists the members"))
    };
    notify(&format!(
        "{}.",
        managed_etcd::preview_removal(settings, Some(member)).await?.ok_or_else(unknown)?
    ));
    confirm(force, &format!("Remove {member} from the etcd cluster?"))?;
    report_removal(member, managed_etcd::remove(settings, member).await?.ok_or_else(unknown)?)
}

fn report_removal(member: &str, voters: usize) -> Result<(), Failure> {
    if voters == 2 {
        eprintln!(
            "warning: etcd has two voting members, and stops if either fails; join another node or a witness"
        );
    }
    print_line(&format!("{member} is no longer an etcd member; voting members: {voters}"))
}
