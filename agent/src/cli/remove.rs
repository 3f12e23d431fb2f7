//! `primacy remove`: deletes a stopped cluster's keys from the store.

use super::args::RemoveArgs;
use super::cluster::{read_cluster, settings, store_client};
use super::failure::Failure;
use super::offline::check_agent_stopped;
use super::terminal::{print_line, prompt};

pub async fn run(args: &RemoveArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let snapshot = read_cluster(&settings).await?;
    for (name, member) in &snapshot.contents.members {
        check_agent_stopped(name, member).await?;
    }
    let (scope, prefix) = (&settings.scope, &settings.prefix);
    let warning = format!(
        "This deletes all keys below {prefix}: the history, dynamic configuration and election records of cluster {scope}. \
         Data directories are kept; to start over, also delete DATA_DIR and DATA_DIR.run on each host"
    );
    let answer =
        args.confirm.clone().or_else(|| prompt(&format!("{warning}.\nType the cluster's name to confirm:")));
    if answer.as_ref() != Some(scope) {
        return Err(Failure::not_done(format!(
            "{warning}. Pass --confirm {scope} to proceed; nothing was done"
        )));
    }
    if !snapshot.delete_cluster(&store_client(&settings)?).await.map_err(Failure::write_failed)? {
        return Err(Failure::not_done(
            "a leader has written a heartbeat meanwhile; stop all agents; nothing was done",
        ));
    }
    print_line(&format!("removed cluster {scope} from etcd"))
}
