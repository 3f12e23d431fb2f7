use super::*;
use crate::plan::{FaultKind, PlanSettings, PlannedFault};

/// A plan with two writers: the isolated primary's clock runs at 40% speed, so its lease outlives the TTL.
fn two_writers() -> Plan {
    let mut settings = PlanSettings::quiet(5_000);
    settings.clock_ppm = vec![-600_000, -600_000, 0];
    let text = "host isolated a".parse().unwrap();
    Plan {
        settings,
        faults: vec![PlannedFault { at_ms: 9_000, for_ms: 20_000, what: text }],
        length_ms: 30_000,
        loses_leader: false,
    }
}

/// The start, end and title of each bar of this CSS class.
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
fn draws_two_overlapping_writers() {
    let plan = two_writers();
    let recording = Engine::World.record(0, &plan);
    let (at, violation) = recording.violation.clone().expect("two writers");
    let (from, to) = relevant_range(&recording, &plan).unwrap();
    assert!(from < 9_000_000 && at < to, "{from} {at} {to}");
    let svg = figure::detail(&recording, from, to, true);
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
        assert!(svg.contains(part), "{part} is not in {svg}");
    }
    let page = page(&recording, 0, &plan, "cargo sim run --seed 0 --trace");
    for part in
        ["9.000s host isolated a for 20.000s", "<code>cargo sim run --seed 0 --trace</code>", "href=\"#at-"]
    {
        assert!(page.contains(part), "{part} is not in {page}");
    }
}

#[test]
fn writers_hold_a_lease_in_passing_runs() {
    // A store rollback ends a running primary's lease without warning, so leave those faults out.
    let goes_back =
        |fault: &PlannedFault| matches!(fault.what, FaultKind::StoreWiped | FaultKind::StoreRestored);
    for seed in 0..40 {
        let mut plan = crate::plan::from_seed(seed, 300_000);
        plan.faults.retain(|fault| !goes_back(fault));
        let recording = Engine::World.record(seed, &plan);
        assert_eq!(recording.violation, None, "seed {seed}");
        for lane in &recording.lanes {
            assert_eq!(lane.writable_without_lease(recording.end).0, [], "seed {seed}");
        }
    }
}

#[test]
fn picture_is_deterministic() {
    for engine in [Engine::World, Engine::Driver] {
        let plan = crate::plan::from_seed(3, 60_000);
        let draw = || page(&engine.record(3, &plan), 3, &plan, "");
        assert!(draw() == draw(), "{engine:?}");
    }
}

#[test]
fn escapes_trace_text() {
    let mut recording = Engine::World.record(0, &Plan { length_ms: 1_000, ..two_writers() });
    recording.add_line(0, None, "  ! a <b> & \"c\"");
    let page = page(&recording, 0, &two_writers(), "a && b");
    assert!(
        page.contains("<td>a &lt;b&gt; &amp; &quot;c&quot;") && page.contains("a &amp;&amp; b"),
        "{page}"
    );
    assert!(!page.contains("<b>"), "{page}");
}
