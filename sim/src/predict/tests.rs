use super::*;
use crate::cluster::Cluster;
use crate::cluster::tests::try_load;
use primacy_core::Span;

const RUNS: u64 = 12;
const ASYNCHRONOUS: &str = "dcs: {synchronous_mode: off}";

/// Members a and b at east, and c at west, each with an etcd member. `lines` are added to the topology file.
fn two_sites(rtt: &str, lines: &str) -> Cluster {
    let sites = format!(
        "sites:\n  east: {{members: [a.yml, b.yml], rtt: {{west: {rtt}}}}}\n  west: {{members: [c.yml]}}"
    );
    try_load(&["t.yml"], &[("t.yml", &format!("{sites}\netcd: [a, b, c]\n{lines}"))]).unwrap()
}

fn effect(cluster: &Cluster, fault: Fault) -> Effect {
    let effect = predict(cluster, &[fault], RUNS).unwrap().remove(0);
    assert_eq!(effect.violations, []);
    effect
}

/// The shortest and the longest outage in milliseconds.
fn outage_ms(cluster: &Cluster, fault: Fault) -> (u64, u64) {
    let outage = effect(cluster, fault).outage;
    let [min, max] = [0, 100].map(|percent| outage.percentile(percent).value.expect("writes resume") / 1_000);
    (min, max)
}

fn reasons(cluster: &Cluster, fault: Fault) -> Vec<(Intervention, u64)> {
    effect(cluster, fault).interventions.iter().map(|(reason, seeds)| (*reason, seeds.len() as u64)).collect()
}

#[test]
fn every_fault_keeps_the_invariants_at_every_size() {
    let files = ["a.yml", "b.yml", "c.yml", "d.yml", "e.yml", "f.yml", "g.yml"];
    for (size, mode) in (1..=files.len()).flat_map(|size| ["off", "on", "quorum"].map(|mode| (size, mode))) {
        let first = format!("{{name: a, bootstrap: {{dcs: {{synchronous_mode: {mode}}}}}}}");
        let tagged = [("a.yml", &*first), ("d.yml", "{name: d, tags: {replicatefrom: c}}")];
        let cluster = try_load(&files[..size], &tagged).unwrap();
        for effect in predict(&cluster, &Fault::all(&cluster), 2).unwrap() {
            let case = format!("{} with {size} members and mode {mode}", effect.name);
            assert_eq!(effect.violations, [], "{case}");
            assert!(size < 3 || effect.interventions.is_empty(), "{case}");
            assert!(size < 2 || mode == "off" || effect.loss.worst().value == Some(0), "{case}");
        }
    }
}

#[test]
fn an_asynchronous_failover_waits_for_the_lease_and_a_synchronous_one_does_not() {
    let (min, max) =
        outage_ms(&two_sites("1ms", "dcs: {ttl: 20, synchronous_mode: off}"), Fault::PrimaryHostLoss);
    assert!(min > 15_000 && max < 23_000, "{min} to {max}");
    let (_, max) =
        outage_ms(&two_sites("1ms", "dcs: {ttl: 20, synchronous_mode: quorum}"), Fault::PrimaryHostLoss);
    assert!(max < 4_000, "{max}");
}

#[test]
fn durations_lengthen_the_outage() {
    let (min, max) = outage_ms(&two_sites("1ms", "durations: {promote: 40s}"), Fault::Switchover);
    assert!(min > 40_000 && max < 41_000, "{min} to {max}");
}

#[test]
fn a_long_crash_recovery_is_replaced_by_a_failover() {
    let lines = "dcs: {synchronous_mode: quorum}\ndurations: {crash_recovery: 20s}\n";
    assert!(outage_ms(&two_sites("1ms", lines), Fault::PostmasterCrash).0 > 20_000);
    let busy = two_sites("1ms", &format!("{lines}workload: {{recovery_wal_bytes: 500000000}}"));
    assert!(outage_ms(&busy, Fault::PostmasterCrash).1 < 2_000);
}

#[test]
fn losing_the_majority_site_needs_an_operator_and_risks_the_commits_in_flight() {
    let cluster =
        two_sites("100ms", "workload: {commits_per_second: 1000}\ndurations: {replication_lag: 0ms}");
    assert_eq!(reasons(&cluster, Fault::SiteLoss(0)), [(Intervention::NoEtcdQuorum, RUNS)]);
    let loss = effect(&cluster, Fault::SiteLoss(0)).loss;
    assert!(loss.points().iter().all(|point| (49..=52).contains(&point.value.unwrap())), "{loss:?}");
    assert_eq!(outage_ms(&cluster, Fault::SiteLoss(1)), (0, 0));
}

#[test]
fn commits_of_an_isolated_primary_are_lost_and_count_as_outage() {
    let cluster = two_sites("1ms", &format!("primary: c\n{ASYNCHRONOUS}"));
    let loss = effect(&cluster, Fault::SitePartition(1)).loss.percentile(0).value.unwrap();
    assert!(loss > 200, "the primary accepts 100 commits per second until it is fenced, but {loss} are lost");
    assert!(outage_ms(&cluster, Fault::SitePartition(1)).0 > 3_500);
}

#[test]
fn a_lost_fixed_standby_blocks_commits_until_its_walsender_times_out() {
    let (min, _) = outage_ms(&two_sites("1ms", "dcs: {synchronous_mode: on}"), Fault::StandbyHostLoss);
    assert!(min >= 5_000, "{min}");
    assert_eq!(
        outage_ms(&two_sites("1ms", "dcs: {synchronous_mode: quorum}"), Fault::StandbyHostLoss),
        (0, 0)
    );
}

#[test]
fn names_the_reason_for_an_operator() {
    let single = try_load(&["a.yml"], &[]).unwrap();
    assert_eq!(reasons(&single, Fault::PrimaryHostLoss), [(Intervention::NoStandby, RUNS)]);
    assert_eq!(effect(&single, Fault::PrimaryHostLoss).loss.worst().value, None);
    let strict = "dcs: {synchronous_mode: quorum, synchronous_node_count: 2, synchronous_mode_strict: true}";
    let blocked = reasons(&two_sites("1ms", strict), Fault::SiteLoss(1));
    assert_eq!(blocked, [(Intervention::NoSynchronousStandby, RUNS)]);
    let lag = "durations: {replication_lag: 5s}\nworkload: {commits_per_second: 1000}";
    let lagging = two_sites("1ms", &format!("{ASYNCHRONOUS}\n{lag}"));
    assert_eq!(reasons(&lagging, Fault::PrimaryHostLoss), [(Intervention::NoCandidate, RUNS)]);
    assert_eq!(reasons(&two_sites("1ms", ""), Fault::EtcdOutage), []);
    let fenced = reasons(&two_sites("1ms", "dcs: {failsafe_mode: false}"), Fault::EtcdOutage);
    assert_eq!(fenced, [(Intervention::NoEtcdQuorum, RUNS)]);
}

#[test]
fn a_distant_etcd_needs_a_longer_ttl() {
    let error =
        predict(&two_sites("700ms", "primary: c"), &[Fault::AgentCrash], RUNS).unwrap_err().to_string();
    assert!(error.contains("raise bootstrap.dcs.ttl"), "{error}");
    assert_eq!(reasons(&two_sites("700ms", "primary: c\ndcs: {ttl: 30}"), Fault::AgentCrash), []);
}

#[test]
fn an_agent_leaves_an_etcd_endpoint_that_is_too_distant() {
    let topology =
        "sites:\n  x: {members: [a.yml, b.yml]}\n  y: {members: [c.yml], rtt: {x: 150ms}}\netcd: [a, x, y]";
    let cluster = try_load(&["t.yml"], &[("t.yml", topology)]).unwrap();
    assert_eq!(reasons(&cluster, Fault::Switchover), []);
}

#[test]
fn a_seed_replays_its_run_whatever_else_was_simulated() {
    let cluster = two_sites("20ms", "");
    let effects = predict(&cluster, &[Fault::Switchover, Fault::PrimaryPartition], RUNS).unwrap();
    let worst = effects[1].outage.worst();
    let sample = replay(&cluster, Fault::PrimaryPartition, worst.seed).unwrap();
    assert_eq!(sample.outage, Ok(Span(worst.value.unwrap())));
    assert!(sample.trace.contains("! the fault is repaired"), "{}", sample.trace);
}

#[test]
fn percentiles_rank_unbounded_values_last() {
    let distribution = Distribution::new([None].into_iter().chain((1..100).rev().map(Some)));
    let points = [50, 99, 100].map(|percent| distribution.percentile(percent)).map(|it| (it.value, it.seed));
    assert_eq!(points, [(Some(50), 50), (Some(99), 1), (None, 0)]);
}

fn report(file: &str, faults: &[Fault]) -> Report {
    let cluster = two_sites("20ms", ASYNCHRONOUS);
    Report { files: vec![file.to_owned()], effects: predict(&cluster, faults, RUNS).unwrap(), cluster }
}

#[test]
fn limits_apply_to_the_worst_run() {
    let report = report("t.yml", &[Fault::PrimaryPartition, Fault::SiteLoss(0)]);
    let [outage, loss] =
        [&report.effects[0].outage, &report.effects[0].loss].map(|it| it.worst().value.unwrap());
    let failed = |outage: Option<u64>, loss| {
        let failures = report.failures(Limits { outage: outage.map(Span), loss });
        failures.iter().map(|(text, _)| text.split(": ").next().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(failed(None, Some(loss)), [""; 0]);
    assert_eq!(failed(None, Some(loss - 1)), ["primary-partition"]);
    assert_eq!(failed(Some(outage), None), ["site-loss:east"]);
    assert_eq!(failed(Some(outage - 1), None), ["primary-partition", "site-loss:east"]);
}

#[test]
fn file_names_stay_text_in_every_format() {
    let file = "<script>\u{1b}[2J $x.yml";
    let reports = [report(file, &[Fault::SiteLoss(0)]), report("b.yml", &[Fault::Switchover])];
    let (page, text) = (html(&reports, Limits::default()), text(&reports, Limits::default()));
    assert!(page.contains("&lt;script&gt;") && !page.contains("<script"));
    assert!(!text.contains('\u{1b}') && text.contains("B: Outage (s)"), "{text}");
    let document = json(&reports, Limits::default());
    let fault = &document["configurations"][0]["faults"][0];
    assert!(fault["outage_seconds"]["p50"]["value"].is_null(), "{fault}");
    let replay = shlex::split(fault["needs_operator"][0]["replay"].as_str().unwrap()).unwrap();
    assert_eq!(replay, ["primacy-sim", "predict", file, "--fault", "site-loss:east", "--seed", "0"]);
}

#[test]
fn junit_has_one_case_for_each_fault() {
    let reports =
        [report("a.yml", &[Fault::Switchover, Fault::SiteLoss(0)]), report("b.yml", &[Fault::Switchover])];
    let limited = cases(&reports, Limits { outage: Some(Span::secs(60)), loss: None });
    let results: Vec<_> = limited.iter().map(|case| (case.name.as_str(), case.failure.is_some())).collect();
    assert_eq!(results, [("A: switchover", false), ("A: site-loss:east", true), ("B: switchover", false)]);
    assert!(limited[1].failure.as_ref().unwrap().ends_with("a.yml --fault site-loss:east --seed 0"));
    let unlimited = cases(&reports[..1], Limits::default());
    assert_eq!((unlimited[1].name.as_str(), &unlimited[1].failure), ("site-loss:east", &None));
}
