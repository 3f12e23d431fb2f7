//! `primacy remove`: for a cluster that is gone, or is to begin anew.

use super::rebuild::check_stopped;
use super::{Code, Failure, RemoveArgs, answer, client, cluster, print, settings};
use crate::store::records::Paths;
use primacy_core::store::Key;
use primacy_etcd::{Compare, Instant, Is, Keys, Op};
use std::time::Duration;

pub(super) async fn run(args: &RemoveArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let (found, entries) = cluster(&settings).await?;
    for (name, member) in &found.contents.members {
        check_stopped(name, member).await?;
    }
    let (scope, prefix) = (&settings.scope, &settings.prefix);
    let what = format!(
        "Everything below {prefix} goes: the history of cluster {scope}, its configuration, and who may lead. Data directories \
         stay: to begin anew, remove them on each host, with the folder beside each whose name ends in .run"
    );
    let said =
        args.confirm.clone().or_else(|| answer(&format!("{what}.\nThe cluster's name, to remove it:")));
    if said.as_ref() != Some(scope) {
        return Err(Failure(Code::NotDone, format!("{what} (--confirm {scope}); nothing was done")));
    }
    // An agent that leads writes this one all the time.
    let beat = Paths { prefix: prefix.clone() }.of(&Key::Beat);
    let known = entries.iter().find(|(key, _)| key == beat.as_bytes()).map_or(0, |(_, revision)| *revision);
    let unchanged = vec![Compare::mod_revision(beat, Is::Equal, known)];
    let everything = vec![Op::delete(Keys::prefix(prefix.clone()))];
    let deadline = Instant::now() + Duration::from_secs(3);
    match client(&settings)?.txn(unchanged, everything, Vec::new(), deadline).await {
        Ok(done) if done.succeeded => print(&format!("cluster {scope} is removed")),
        Ok(_) => {
            Err(Failure(Code::NotDone, "some agent has begun to lead meanwhile; nothing was done".into()))
        }
        Err(error) if error.may_be_applied() => Err(Failure(Code::Unknown, error.to_string())),
        Err(error) => Err(Failure(Code::Unreachable, error.to_string())),
    }
}
