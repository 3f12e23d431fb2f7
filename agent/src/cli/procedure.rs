//! `primacy procedure`.

use super::args::ProcedureArgs;
use super::cluster::{read_cluster, settings, store_client};
use super::failure::Failure;
use super::provision::Format;
use super::terminal::{print, print_line};
use primacy_features::procedure::command::{abort, describe, follow, result, title, unreadable};
use primacy_store::records::directory::Contents;
use primacy_store::records::procedure::{find, is_unreadable};

pub(super) async fn run(args: &ProcedureArgs) -> Result<(), Failure> {
    let settings = settings(&args.cluster)?;
    let contents = read_cluster(&settings).await?.contents;
    if is_unreadable(&contents) {
        return Err(unreadable());
    }
    let stored = find(&contents);
    if args.abort {
        let aborted = abort(&store_client(&settings)?).await?;
        return print_line(&format!("aborted the {}", title(&aborted.goal)));
    }
    if args.output == Format::Json {
        return print(&format!("{:#}", serde_json::json!(stored)));
    }
    let Some(mut stored) = stored else { return print_line("this cluster has had no procedure") };
    if args.follow {
        stored = follow(&store_client(&settings)?, &stored, |line| drop(print_line(line))).await?;
        result(&stored.stage)?;
    } else {
        for line in &stored.log {
            print_line(line)?;
        }
    }
    print_line(&format!("{}: {}", title(&stored.goal), describe(&stored)))
}

/// The line of `primacy list` about a procedure in progress.
pub(super) fn footer(contents: &Contents) -> String {
    match find(contents) {
        Some(procedure) if !procedure.has_ended() => {
            format!("\n The {} is in progress: {}", title(&procedure.goal), describe(&procedure))
        }
        Some(_) | None => String::new(),
    }
}
