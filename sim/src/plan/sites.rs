//! The seeds whose members have sites. They are the upper halves of two other ranges, which no sweep reaches otherwise.

use super::definition::PlanSettings;
use super::routine::DEFAULT_SITE_SEEDS;
use super::wide::WIDE_SEEDS;
use crate::world::layout::Layout;
use primacy_core::policy::sites::CrossSite;
use std::ops::Range;

/// The [wide seeds](WIDE_SEEDS) that have sites, with any layout and mode.
pub const SITE_SEEDS: Range<u64> = 250_000_000_000..WIDE_SEEDS.end;

/// The seed with sites that a sweep runs after `seed`. One in eight has one, and half of those are default seeds.
pub fn site_seed(seed: u64) -> Option<u64> {
    let range = if seed % 16 == 6 { DEFAULT_SITE_SEEDS } else { SITE_SEEDS };
    (seed < WIDE_SEEDS.start && seed % 8 == 6).then_some(range.start + seed / 16)
}

/// The sites of the members in a run of this seed.
pub(crate) fn layout(seed: u64, settings: &PlanSettings) -> Layout {
    if DEFAULT_SITE_SEEDS.contains(&seed) {
        return Layout::in_pairs(usize::from(settings.hosts()));
    }
    if !SITE_SEEDS.contains(&seed) {
        return Layout::FLAT;
    }
    // The seed modulo 7 chooses the number of hosts. Site 0 stands for a member without one.
    const LAYOUTS: [[usize; 7]; 5] = [
        [1, 1, 2, 2, 3, 3, 1],
        [1, 2, 1, 2, 1, 2, 1],
        [1, 2, 3, 1, 2, 3, 1],
        [1, 1, 1, 2, 2, 3, 3],
        [1, 2, 2, 0, 1, 3, 0],
    ];
    let sites = &LAYOUTS[(seed % 5) as usize][..usize::from(settings.hosts())];
    let modes = [CrossSite::ALL, &[CrossSite::PreferRemote; 3]].concat();
    let mut mode = modes[(seed % 9) as usize];
    // A cluster in strict mode is never healthy under a primary for which the mode leaves too few standbys.
    let has_too_few = |own: &usize| {
        let local = sites.iter().filter(|site| *site == own).count() - 1;
        let remote = sites.iter().filter(|site| *site != own && **site > 0).count();
        let usable = if mode == CrossSite::LocalOnly { local } else { remote };
        *own > 0 && usable < settings.acks.max(1)
    };
    if matches!(mode, CrossSite::RemoteOnly | CrossSite::LocalOnly)
        && settings.strict
        && sites.iter().any(has_too_few)
    {
        mode = CrossSite::PreferRemote;
    }
    let mut layout = Layout { cross_site: mode, ..Layout::FLAT };
    for (host, site) in sites.iter().enumerate() {
        if *site > 0 {
            layout.sites[host] = Some(*site);
        }
    }
    layout
}
