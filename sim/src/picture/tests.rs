use super::*;
use crate::plan::{Knobs, PlannedFault, FaultKind};

/// Clocks at half speed, which nobody was told of: the lease of a primary that is cut off outlives its time.
fn two_writers() -> Plan {
    let mut knobs = Knobs::quiet(5_000);
    knobs.clock_ppm = vec![-600_000, -600_000, 0];
    let what = "host cut off a".parse().unwrap();
    Plan {
        knobs,
        troubles: vec![PlannedFault { at_ms: 9_000, for_ms: 20_000, what }],
        length_ms: 30_000,
        bereaved: false,
    }
}

/// From where to where the bars of this kind go, and what they are called.
fn bars(svg: &str, kind: &str) -> Vec<(f64, f64, String)> {
    let number = |line: &str, name: &str| -> f64 {
        let (_, rest) = line.split_once(&format!(" {name}=\"")).unwrap();
        rest.split_once('"').unwrap().0.parse().unwrap()
    };
    let lines = svg.lines().filter(|line| line.starts_with(&format!("<g class=\"{kind}\"><title>")));
    let bars = lines.map(|line| {
        let title = line.split(['<', '>']).nth(4).unwrap().to_owned();
        (number(line, "x"), number(line, "x") + number(line, "width"), title)
    });
    bars.collect()
}

#[test]
fn two_writers_are_seen_side_by_side() {
    let plan = two_writers();
    let film = Engine::World.record(0, &plan);
    let (at, violation) = film.violation.clone().expect("two writers");
    let (from, to) = seconds_that_matter(&film, &plan).unwrap();
    assert!(from < 9_000_000 && at < to, "{from} {at} {to}");
    let svg = figure::detail(&film, from, to, true);
    for kind in ["writable", "authority"] {
        let bars = bars(&svg, kind);
        let overlap = bars.iter().zip(&bars[1..]).any(|(one, other)| one.0 < other.1 && other.0 < one.1);
        assert!(overlap, "{kind}: {bars:?}");
    }
    assert_eq!(bars(&svg, "broken").len(), 1, "{svg}");
    for part in [
        &violation.to_string(),
        ">cut off from b, cut off from c, cut off from store<",
        "class=\"commits\" d=\"M",
    ] {
        assert!(svg.contains(part), "{part} isn't in {svg}");
    }
    let page = page(&film, 0, &plan, "cargo sim run --seed 0 --story");
    for part in
        ["9.000s host cut off a for 20.000s", "<code>cargo sim run --seed 0 --story</code>", "href=\"#at-"]
    {
        assert!(page.contains(part), "{part} isn't in {page}");
    }
}

#[test]
fn whoever_writes_has_authority_unless_something_is_broken() {
    // A store that goes back takes the authority from a primary that runs.
    let goes_back = |trouble: &PlannedFault| matches!(trouble.what, FaultKind::StoreWiped | FaultKind::StoreRestored);
    for seed in 0..40 {
        let mut plan = crate::plan::from_seed(seed, 300_000);
        plan.troubles.retain(|trouble| !goes_back(trouble));
        let film = Engine::World.record(seed, &plan);
        assert_eq!(film.violation, None, "seed {seed}");
        for lane in &film.hosts {
            assert_eq!(lane.writable_without_lease(film.end).0, [], "seed {seed}");
        }
    }
}

#[test]
fn the_same_seed_gives_the_same_bytes() {
    for engine in [Engine::World, Engine::Driver] {
        let plan = crate::plan::from_seed(3, 60_000);
        let draw = || page(&engine.record(3, &plan), 3, &plan, "");
        assert!(draw() == draw(), "{engine:?}");
    }
}

#[test]
fn what_is_told_can_hold_any_character() {
    let mut film = Engine::World.record(0, &Plan { length_ms: 1_000, ..two_writers() });
    film.add_line(0, None, "  ! a <b> & \"c\"");
    let page = page(&film, 0, &two_writers(), "a && b");
    assert!(
        page.contains("<td>a &lt;b&gt; &amp; &quot;c&quot;") && page.contains("a &amp;&amp; b"),
        "{page}"
    );
    assert!(!page.contains("<b>"), "{page}");
}
