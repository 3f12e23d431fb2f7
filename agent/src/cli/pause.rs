//! `primacy pause` and `primacy resume`.

use super::{Cluster, Code, Failure, PauseArgs, client, find, print, settings};
use crate::config::Settings;
use crate::control::pause::{begin, end};
use crate::store::dynamic::{Change, Section, change};
use crate::store::records::Paths;
use primacy_core::pause::FOREVER;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long members may take to say that they have heard of it.
const PATIENCE: Duration = Duration::from_secs(15);

/// Between two looks at what they say.
const LOOK: Duration = Duration::from_millis(200);

pub(super) async fn pause(args: &PauseArgs) -> Result<(), Failure> {
    let settings = write(&args.cluster, begin(args.until, args.reason.as_deref())).await?;
    heard(&settings, true).await?;
    let end = args.until.map_or_else(|| "primacy resume".to_owned(), |until| until.to_string());
    print(&format!("the cluster is paused: nobody is elected, started or stopped by itself, until {end}"))
}

pub(super) async fn resume(cluster: &Cluster) -> Result<(), Failure> {
    let settings = write(cluster, end()).await?;
    heard(&settings, false).await?;
    print("the pause is over")
}

async fn write(cluster: &Cluster, wanted: Section) -> Result<Settings, Failure> {
    let settings = settings(cluster)?;
    let (client, paths) = (client(&settings)?, Paths { prefix: settings.prefix.clone() });
    let source = cluster.source();
    let done =
        change(&client, &paths, Change::Patch(wanted), |before, after| source.judge(before, after)).await;
    done.map_err(|why| Failure(super::dynamic::code(&why), why.to_string()))?;
    Ok(settings)
}

/// Waits until it is in force at every member that is there.
async fn heard(settings: &Settings, paused: bool) -> Result<(), Failure> {
    let by = Instant::now() + PATIENCE;
    loop {
        let found = find(settings).await?;
        let members = found.contents.members.iter();
        let others = members.filter(|(_, member)| member.more.contains_key("pause") != paused);
        let mut others: Vec<&str> = others.map(|(name, _)| name.as_str()).collect();
        // One that was left without a fence has to come back first.
        let left = found.view.reign.as_ref().filter(|reign| !paused && reign.ttl == FOREVER);
        others.extend(left.map(|reign| reign.holder.as_str()).filter(|_| others.is_empty()));
        if others.is_empty() {
            return Ok(());
        }
        if Instant::now() >= by {
            let state = if paused { "paused" } else { "not paused any more" };
            let why = format!(
                "written; but these members haven't said yet that they are {state}: {}",
                others.join(", ")
            );
            return Err(Failure(Code::Unknown, why));
        }
        sleep(LOOK).await;
    }
}
