//! The retention by days. Only pgBackRest's `expire` command gets a later clock.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::damaged_backup::{back_up, check};
use super::fixture::{self, Repository, now};
use crate::cases::harness::{Cluster, Node};
use crate::cluster::deployment::refused;

/// The file on the client host with the time that pgBackRest sees, in UTC.
const CLOCK: &str = "clock";

/// Replaces `pgbackrest` on all hosts with a script that reads [`CLOCK`], if that exists.
fn wrap_pgbackrest(cluster: &Cluster) -> Result<()> {
    let client = cluster.client();
    let real = client.sh("realpath \"$(command -v pgbackrest)\"")?;
    let clock = client.home().join(CLOCK);
    let clock = clock.display();
    let script = format!(
        "#!/bin/sh
case \" $* \" in *' expire '*)
    [ -e '{clock}' ] && TZ=UTC NO_FAKE_STAT=1 exec faketime -f \"$(cat '{clock}')\" '{real}' \"$@\"
esac
exec '{real}' \"$@\"
"
    );
    let path = client.home().join("pgbackrest");
    fs::write(&path, script)?;
    fs::set_permissions(&path, Permissions::from_mode(0o755))?;
    client.add_program(&path)
}

/// Stops pgBackRest's clock at this `interval` after `time`.
fn set_clock(cluster: &Cluster, node: &Node, time: &str, interval: &str) -> Result<()> {
    let later = format!("(timestamptz '{time}' + interval '{interval}') AT TIME ZONE 'UTC'");
    let text = node.sql(&format!("SELECT to_char({later}, 'YYYY-MM-DD HH24:MI:SS')"))?;
    Ok(fs::write(cluster.client().home().join(CLOCK), text)?)
}

/// The primary's time, in a second in which no backup has ended or will end.
fn time_between_backups(primary: &Node) -> Result<String> {
    sleep(Duration::from_secs(2));
    let time = now(primary)?;
    sleep(Duration::from_secs(1));
    Ok(time)
}

fn oldest_label(node: &Node) -> Result<String> {
    let listing = fixture::list(node)?;
    Ok(listing["backups"][0]["label"].as_str().context("no backup")?.to_owned())
}

pub(crate) fn by_days(cluster: &Cluster) -> Result<()> {
    wrap_pgbackrest(cluster)?;
    let (_, [a, b]) = fixture::start(cluster)?;
    let repository = Repository::directory(cluster)?;
    repository.set_up(&a, &["--retention", "2d"])?.checked()?;
    let former = cluster.wait_healthy()?;
    let primary = if former == a { &b } else { &a };
    let first = oldest_label(primary)?;
    former.sql("CREATE TABLE orders AS SELECT 1 AS id")?;
    let early = time_between_backups(&former)?;
    let second = back_up(&former, 2, &["--full"])?;
    cluster.switchover(&former, primary)?;
    primary.sql("INSERT INTO orders VALUES (4)")?;
    let limit = time_between_backups(primary)?;
    let third = back_up(primary, 8, &["--full"])?;
    let list_wal =
        || primary.sh(&format!("find '{}/archive' -name '0*-*' -printf '%f\\n' | sort", repository.location));
    let first_segment = list_wal()?.lines().next().context("no WAL")?.to_owned();

    println!("  a day later, nothing expires");
    set_clock(cluster, primary, &limit, "1 day")?;
    back_up(primary, 16, &[])?;
    check(primary, &[&early], &first, "1")?;

    println!("  two days later, the backup that the oldest time needs remains");
    set_clock(cluster, primary, &limit, "2 days")?;
    back_up(primary, 32, &[])?;
    ensure!(oldest_label(primary)? == second, "{}", fixture::list(primary)?);
    ensure!(!list_wal()?.contains(&first_segment), "the WAL of the first backup remains");
    check(primary, &[&limit], &second, "7")?;
    refused(primary.cli(&["restore", "--to", &early])?, "the earliest target is")?;
    fixture::wait_finding(primary, "")?;

    println!("  after a month without a full backup, the last one remains");
    set_clock(cluster, primary, &limit, "30 days")?;
    let newest = back_up(primary, 64, &[])?;
    ensure!(oldest_label(primary)? == third, "{}", fixture::list(primary)?);
    check(primary, &["latest"], &newest, "127")?;
    primary.cli(&["backup", "verify", "--checksums"])?.checked()?;
    fixture::wait_finding(primary, "")
}
