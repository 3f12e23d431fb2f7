//! Invariant I42: when replicated data fills all volumes, etcd always has space, no standby stops, and the primary stays. Writes
//! resume once the data is deleted.
//!
//! The faults are a table that grows in bursts, volumes of different sizes, levels that are published late, and a client whose
//! writes the primary's locks do not stop.

use super::{FullDisk, Gauge, Level, Restriction, restriction};
use crate::models::*;
use crate::{Span, Time};

const MB: u64 = 1 << 20;
const STEPS: u64 = 160;
const DROP_AT: u64 = STEPS - 5;

/// Fills the volumes of three members, of which the first leads, and then drops the table.
fn check(rng: &mut Rng) -> Result<(), String> {
    let space = [(); 3].map(|()| rng.between(400, 900) * MB);
    let evades_locks = rng.permille(500);
    let mut gauges = <[Gauge; 3]>::default();
    let mut full = FullDisk::default();
    let mut allocated = [0; 3];
    let mut levels = [Level::Tight; 3];
    let mut table = 0;
    let mut standby = FullDisk::default();
    let mut on_primary = Restriction::None;
    for step in 0..STEPS {
        let now = Time(0) + Span::millis(100 * step);
        let published = levels;
        let is_admitted =
            on_primary == Restriction::None || evades_locks && on_primary == Restriction::ReadOnly;
        if step >= DROP_AT {
            table = 0;
        } else if is_admitted && rng.permille(700) {
            table += rng.between(1, 30) * MB;
        }
        for (member, gauge) in gauges.iter_mut().enumerate() {
            if table + allocated[member] + MB > space[member] {
                return Err(format!("etcd has no space on member {member}; the volumes had {space:?}"));
            }
            levels[member] = gauge.observe(now, space[member] - table, 100 << 30, 256 * MB);
            allocated[member] = gauge.allocation(allocated[member], false);
            if member > 0 && restriction(levels[member], false, &published) == Restriction::Stopped {
                return Err(format!(
                    "standby {member} stops and cannot replay a deletion; the volumes had {space:?}"
                ));
            }
        }
        if standby.observe(now, levels[1], false, Some(published[0]), &published[2..], 2) {
            return Err(format!("a standby that commits need becomes ineligible; the volumes had {space:?}"));
        }
        on_primary = restriction(levels[0], true, &published[1..]);
        if full.observe(now, levels[0], true, None, &published[1..], 2) {
            return Err(format!(
                "the primary switches over although all volumes fill up; they had {space:?}"
            ));
        }
    }
    if on_primary != Restriction::None || allocated != [256 * MB; 3] {
        return Err(format!(
            "after the deletion the primary has {on_primary:?}, and {allocated:?} is reserved"
        ));
    }
    tablespace(rng)?;
    absent_standby(rng)
}

/// A table fills a tablespace whose volume is somewhat smaller on the standby than on the primary.
fn tablespace(rng: &mut Rng) -> Result<(), String> {
    let on_primary = rng.between(600, 900) * MB;
    let space = [on_primary, on_primary - rng.between(0, 200) * MB];
    let mut gauges = <[Gauge; 2]>::default();
    let mut allocated = [0; 2];
    let mut table = 0;
    for step in 0..STEPS {
        for (member, gauge) in gauges.iter_mut().enumerate() {
            gauge.observe(Time(0) + Span::millis(100 * step), space[member] - table, 100 << 30, 256 * MB);
            allocated[member] = gauge.tablespace_allocation(allocated[member], member == 0);
        }
        table = (table + rng.between(1, 30) * MB).min(space[0] - allocated[0]);
        if table + allocated[1] > space[1] {
            return Err(format!(
                "the standby cannot replay a write to a tablespace; the volumes had {space:?}"
            ));
        }
    }
    Ok(())
}

/// The slot of an absent standby retains the WAL of a job, which fits on the volume or does not.
fn absent_standby(rng: &mut Rng) -> Result<(), String> {
    let space = 20_000 * MB;
    let rate = rng.between(50, 100) * MB;
    let job = rng.between(10_000, 25_000) * MB;
    let mut gauge = Gauge::default();
    for second in (0..500).step_by(5) {
        let now = Time(0) + Span::secs(second);
        let retained = job.min(rate * second);
        if gauge.observe(now, space - retained, space, 256 * MB) >= Level::Filling {
            return Err(format!(
                "{retained} bytes of WAL for an absent standby are about to stop the writers"
            ));
        }
        if !gauge.spares_wal(now, retained) {
            let seconds = (space - retained) / rate;
            return if seconds < 90 {
                Ok(())
            } else {
                Err(format!("a slot is dropped with space for {seconds} s left"))
            };
        }
    }
    Ok(())
}

#[test]
fn full_volumes_keep_the_cluster_running() {
    for seed in 0..500 {
        assert_eq!(check(&mut Rng::new(seed)), Ok(()), "seed {seed}");
    }
}

#[test]
fn full_volumes_stop_no_server() {
    for_seeds(|seed| check(&mut Rng::new(seed)));
}
