//! Each test changes one fact of a healthy cluster, and compares all findings.

use super::{CHECKS, Skip, judge};
use crate::doctor::facts::*;
use crate::doctor::outcome::{Outcome, Verdict};
use primacy_member::status::member::{Archive, Checksums, MemberStatus};
use primacy_postgres::{LockQueue, SlotRetention, Workload};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

const DAY: i64 = 86_400;
const NOW: i64 = 20_000 * DAY;
const GB: u64 = 1 << 30;

fn member(name: &str, role: &str) -> Member {
    let status = json!({"state": "running", "role": role, "server_version": 170_002, "primacy": {"version": "1.0"},
        "replication_state": (role == "replica").then_some("streaming"), "checksums": {"enabled": true},
        "commit_library": {"state": "active"}});
    let status = Ok(serde_json::from_value(status).expect("a status"));
    Member { name: name.to_owned(), is_registered: Some(true), status }
}

fn host(name: &str) -> Host {
    let report = HostReport {
        rest_is_open: false,
        routes: Some(Default::default()),
        exposures: Vec::new(),
        certificates: vec![Certificate {
            path: "/c".into(),
            is_authority: false,
            renewed_for: None,
            validity: Ok((0, NOW + 60 * DAY)),
        }],
        volumes: vec![Volume { path: "/d".into(), space: Ok((50 * GB, 50 * GB)) }],
        lacks_reserve: false,
        errors: Some(Vec::new()),
        bootstrap_edits: Some(Ok(Vec::new())),
        competitors: Some(Ok(Vec::new())),
        scheduling: Some(Scheduling {
            agent_nice: -10,
            postgres_nice: Some(10),
            ttl_ms: 5_000,
            ..Scheduling::default()
        }),
    };
    Host { name: name.to_owned(), report: Ok(report), clock_offset_ms: Ok((-2, 3)) }
}

fn etcd_member(name: &str) -> EtcdMember {
    let metrics = EtcdMetrics {
        uptime_seconds: 100_000.0,
        quota_bytes: (2 * GB) as f64,
        size_bytes: 4e6,
        in_use_bytes: 1e6,
        revision: 100_000.0,
        compacted_revision: 96_000.0,
        puts: 100_000.0,
        leader_changes: 1.0,
        fsync_buckets: vec![
            (0.008, 9_990.0),
            (0.128, 10_000.0),
            (0.512, 10_000.0),
            (f64::INFINITY, 10_000.0),
        ],
        recent_fsyncs: (2, Duration::from_millis(2)),
        round_trip: Duration::from_millis(1),
    };
    let status = Ok(EtcdStatus { version: "3.5.16".to_owned(), has_leader: true, alarms: Vec::new() });
    EtcdMember {
        differs: false,
        name: name.to_owned(),
        is_learner: false,
        is_local: name == "a",
        status,
        metrics: Ok(metrics),
    }
}

fn healthy() -> Facts {
    let timing = |ttl_seconds, ms| Timing { ttl_seconds, request_timeout: Duration::from_millis(ms) };
    let longer_timings = vec![timing(10, 1_150), timing(15, 1_950)];
    let timing = timing(5, 350);
    Facts {
        split: Vec::new(),
        last_failover: None,
        now: NOW,
        version: "1.0".to_owned(),
        leader: Ok(Some("a".to_owned())),
        config: Ok(ClusterConfig {
            is_synchronous: true,
            timing,
            longer_timings,
            ..ClusterConfig::default()
        }),
        members: vec![member("a", "primary"), member("b", "replica")],
        reports: BTreeMap::new(),
        software: BTreeMap::new(),
        sites: None,
        hosts: vec![host("a"), host("b")],
        witnesses: Vec::new(),
        servers: None,
        etcd: Etcd {
            is_managed: false,
            retention: None,
            election_timeout: None,
            read_latency: Ok(Duration::from_millis(2)),
            members: Ok(["a", "b", "c"].map(etcd_member).into()),
        },
    }
}

fn after(change: impl FnOnce(&mut Facts)) -> Vec<Outcome> {
    let mut facts = healthy();
    change(&mut facts);
    judge(&facts, &[]).into_iter().filter(|outcome| outcome.status > Verdict::Ok).collect()
}

/// The findings after `change`, as `VERDICT ID`.
fn findings(change: impl FnOnce(&mut Facts)) -> String {
    let outcomes = after(change);
    for outcome in &outcomes {
        assert_eq!(outcome.remedy.is_some(), outcome.status > Verdict::Unknown, "{outcome:?}");
    }
    outcomes.iter().map(|it| format!("{} {}", it.status.label(), it.id)).collect::<Vec<_>>().join(", ")
}

fn status(facts: &mut Facts, index: usize) -> &mut MemberStatus {
    facts.members[index].status.as_mut().expect("a status")
}

fn member_report(facts: &mut Facts, index: usize) -> &mut MemberReport {
    facts.reports.entry(facts.members[index].name.clone()).or_default()
}

fn parse<T: serde::de::DeserializeOwned>(value: serde_json::Value) -> T {
    serde_json::from_value(value).expect("a valid field")
}

fn report(facts: &mut Facts) -> &mut HostReport {
    facts.hosts[0].report.as_mut().expect("a report")
}

fn etcd(facts: &mut Facts) -> &mut Vec<EtcdMember> {
    facts.etcd.members.as_mut().expect("members")
}

fn metrics(facts: &mut Facts) -> &mut EtcdMetrics {
    etcd(facts)[0].metrics.as_mut().expect("metrics")
}

fn missing<T>() -> Fact<T> {
    Err("no answer".to_owned())
}

#[test]
fn healthy_cluster_has_no_finding() {
    assert_eq!(findings(|_| ()), "");
}

#[test]
fn what_a_failover_would_lose_is_a_finding() {
    let slot = |index, health: &str| {
        findings(|facts| drop(status(facts, index).logical_slots.insert("cdc".to_owned(), health.to_owned())))
    };
    assert_eq!([slot(0, "ready"), slot(0, "lost")], ["", "CRITICAL cluster.slots"]);
    assert_eq!([slot(1, "awaits_restart"), slot(1, "unverified")], ["WARNING cluster.slots"; 2]);
    assert_eq!(
        findings(|facts| status(facts, 0).unreplicated_slots.push("own".to_owned())),
        "WARNING cluster.slots"
    );
    let unlogged = |facts: &mut Facts| status(facts, 0).unlogged_tables = [("app".to_owned(), 1)].into();
    assert_eq!(findings(unlogged), "WARNING cluster.unlogged");
}

#[test]
fn commits_may_wait_a_minute_longer_than_archive_timeout() {
    let waited = |age: u64, timeout: u64| {
        findings(|facts| {
            status(facts, 0).archive = Some(Archive::default());
            status(facts, 0).primacy.archiving =
                parse(json!({"unarchived_seconds": age, "timeout_seconds": timeout}));
        })
    };
    assert_eq!([waited(60, 0), waited(360, 300)], [""; 2]);
    assert_eq!([waited(61, 0), waited(361, 300)], ["WARNING postgres.unarchived"; 2]);
}

#[test]
fn nothing_passes_without_facts() {
    let mut facts = healthy();
    facts.leader = missing();
    facts.config = missing();
    facts.etcd.members = missing();
    facts.etcd.read_latency = missing();
    for member in &mut facts.members {
        member.status = missing();
        member.is_registered = None;
    }
    for host in &mut facts.hosts {
        host.report = missing();
        host.clock_offset_ms = missing();
    }
    let without_members = Facts { members: Vec::new(), hosts: Vec::new(), ..facts.clone() };
    for outcomes in [judge(&facts, &[]), judge(&without_members, &[])] {
        assert!(outcomes.iter().all(|outcome| outcome.status >= Verdict::Unknown), "{outcomes:#?}");
        assert_eq!(
            outcomes.chunk_by(|a, b| a.id == b.id).count(),
            CHECKS.len() - 2,
            "all but those of other stores"
        );
    }
}

#[test]
fn silent_leader_is_unknown_until_its_key_expires() {
    let leader = |named: Option<&str>| {
        let outcomes = after(|facts| {
            facts.members[0].status = missing();
            facts.leader = Ok(named.map(str::to_owned));
        });
        (outcomes[0].id, outcomes[0].status)
    };
    assert_eq!(leader(Some("a")), ("cluster.leader", Verdict::Unknown));
    assert_eq!(leader(None), ("cluster.leader", Verdict::Critical));
}

#[test]
fn a_failover_is_recommended_only_if_nothing_less_harmful_fits() {
    let advice = |change: fn(&mut Facts)| {
        let outcomes = after(|facts| {
            facts.leader = Ok(None);
            status(facts, 0).role = "replica".to_owned();
            change(facts);
        });
        format!("{:?}", outcomes[0])
    };
    assert!(advice(|it| it.members[0].status = missing()).contains("primacy failover"));
    let unstartable = advice(|it| status(it, 0).start_error = Some("FATAL:  no such file".to_owned()));
    assert!(unstartable.contains("FATAL:  no such file"), "{unstartable}");
    for text in [unstartable, advice(|it| it.leader = missing()), advice(|_| ())] {
        assert!(text.contains("no member is the primary") && !text.contains("failover"), "{text}");
    }
}

#[test]
fn starting_a_member_is_called_lossless_only_after_the_others_have_compared_their_wal() {
    let is_lossless = |waits: Option<&str>| {
        let outcomes = after(|facts| {
            facts.leader = Ok(None);
            facts.members[0].status = missing();
            status(facts, 1).waits = waits.map(str::to_owned);
        });
        format!("{:?}", outcomes[0]).contains("loses nothing")
    };
    assert!(!is_lossless(None));
    assert!(!is_lossless(Some(primacy_member::status::wait_reason::HAS_MORE_WAL)));
    assert!(is_lossless(Some("there is no leader; waiting for the last leader a")));
}

#[test]
fn no_command_is_recommended_that_would_fail() {
    let commands = |change: fn(&mut Facts)| {
        let outcomes = after(|facts| {
            status(facts, 0).pending_restart_reason.insert("port".to_owned(), json!({}));
            facts.members[1] = Member { name: "b".to_owned(), is_registered: None, status: missing() };
            change(facts);
        });
        ["start its host", "primacy forget", "primacy restart"].map(|it| format!("{outcomes:?}").contains(it))
    };
    assert_eq!(commands(|_| ()), [true, true, true]);
    assert_eq!(commands(|it| status(it, 0).role = "replica".to_owned()), [true, true, false]);
    assert_eq!(commands(|it| it.leader = missing()), [true, false, false]);
}

#[test]
fn agent_problems_are_found() {
    let one = || vec!["x".to_owned()];
    assert_eq!(findings(|it| report(it).errors = Some(one())), "WARNING agent.errors");
    assert_eq!(findings(|it| report(it).errors = None), "UNKNOWN agent.errors");
    assert_eq!(findings(|it| it.witnesses.push(("c".to_owned(), Ok(1)))), "WARNING agent.errors");
    assert_eq!(findings(|it| report(it).bootstrap_edits = Some(Ok(one()))), "WARNING agent.bootstrap");
    assert_eq!(findings(|it| report(it).lacks_reserve = true), "WARNING host.reserve");
}

#[test]
fn a_missing_commit_library_is_found() {
    let with =
        |library| findings(|it| status(it, 0).commit_library = serde_json::from_value(library).unwrap());
    assert_eq!(with(json!({"state": "pending_restart"})), "WARNING postgres.commit_library");
    assert_eq!(with(json!({"state": "failed", "error": "x"})), "WARNING postgres.commit_library");
    assert_eq!(with(json!({"state": "off"})), "");
}

#[test]
fn member_problems_are_found() {
    let text = || Some("x".to_owned());
    assert_eq!(findings(|it| status(it, 1).needs_operator = text()), "CRITICAL cluster.members");
    assert_eq!(findings(|it| status(it, 0).waits = text()), "CRITICAL cluster.members");
    assert_eq!(findings(|it| status(it, 1).role = "primary".into()), "CRITICAL cluster.leader");
    assert_eq!(
        findings(|it| status(it, 1).tags = parse(json!({"nofailover": true}))),
        "WARNING cluster.redundancy"
    );
    assert_eq!(
        findings(|it| status(it, 1).replication_state = None),
        "WARNING cluster.members, WARNING cluster.redundancy"
    );
    assert_eq!(findings(|it| status(it, 0).guard = text()), "WARNING postgres.fencing");
    assert_eq!(findings(|it| status(it, 0).checksums = None), "UNKNOWN postgres.checksums");
    assert_eq!(
        findings(|it| status(it, 0).checksums = Some(Checksums::default())),
        "WARNING postgres.checksums"
    );
    assert_eq!(findings(|it| status(it, 0).server_version = Some(170_003)), "WARNING postgres.versions");
    assert_eq!(findings(|it| it.version = "1.1".into()), "WARNING cluster.versions");
}

#[test]
fn an_outdated_etcd_is_reported_also_if_it_is_external() {
    for is_managed in [true, false] {
        let found = findings(|facts| {
            facts.etcd.is_managed = is_managed;
            for member in facts.etcd.members.as_mut().expect("members") {
                member.status.as_mut().expect("a status").version = "3.5.5".to_owned();
            }
        });
        assert!(found.contains("WARNING etcd.versions"), "{found}");
    }
}

#[test]
fn certificates_warn_earlier_for_an_authority() {
    for (is_authority, validity, expected) in [
        (false, (0, NOW + 31 * DAY), ""),
        (false, (0, NOW + 29 * DAY), "WARNING host.certificates"),
        (true, (0, NOW + 89 * DAY), "WARNING host.certificates"),
        (false, (0, NOW + 6 * DAY), "CRITICAL host.certificates"),
        (false, (0, NOW - 1), "CRITICAL host.certificates"),
        (false, (NOW + 1, NOW + 365 * DAY), "CRITICAL host.certificates"),
    ] {
        let certificate =
            Certificate { path: "/c".into(), is_authority, renewed_for: None, validity: Ok(validity) };
        assert_eq!(findings(|it| report(it).certificates = vec![certificate]), expected, "{validity:?}");
    }
}

#[test]
fn short_lived_certificate_is_reported_only_if_its_renewal_is_overdue() {
    let with = |hours_left: i64| {
        findings(|it| {
            let certificate = &mut report(it).certificates[0];
            certificate.renewed_for = Some(DAY);
            certificate.validity = Ok((0, NOW + hours_left * 3_600));
        })
    };
    assert_eq!([with(12), with(7), with(2)], ["", "WARNING host.certificates", "CRITICAL host.certificates"]);
}

#[test]
fn disk_space_is_judged_by_share_and_size() {
    let with = |free, used| findings(|it| report(it).volumes[0].space = Ok((free, used)));
    assert_eq!(with(9 * GB, 91 * GB), "WARNING host.disk");
    assert_eq!(with(2 * GB, 98 * GB), "CRITICAL host.disk");
    assert_eq!(with(GB / 8, GB / 8), "CRITICAL host.disk");
    assert_eq!(with(200 * GB, 10_000 * GB), "");
}

#[test]
fn slow_response_is_not_clock_skew() {
    let with = |offset| findings(|it| it.hosts[1].clock_offset_ms = Ok(offset));
    assert_eq!(with((-1_500, 1_500)), "");
    assert_eq!(with((1_100, 1_200)), "WARNING host.clock");
    assert_eq!(with((-1_200, -1_100)), "WARNING host.clock");
}

#[test]
fn learners_do_not_count_for_the_quorum() {
    assert_eq!(findings(|it| etcd(it)[2].is_learner = true), "WARNING etcd.redundancy");
    let without_quorum = findings(|it| {
        it.etcd.read_latency = missing();
        etcd(it).iter_mut().for_each(|member| member.status.as_mut().expect("a status").has_leader = false);
    });
    assert!(without_quorum.contains("CRITICAL etcd.redundancy"), "{without_quorum}");
}

#[test]
fn latency_is_judged_against_ttl_and_election_timeout() {
    let read = |ms| after(|it| it.etcd.read_latency = Ok(Duration::from_millis(ms))).pop();
    assert_eq!(read(200), None);
    assert_eq!(read(300).map(|it| it.status), Some(Verdict::Warning));
    for (ms, advice) in [(600, "ttl=10"), (1_000, "ttl=15"), (2_000, "no ttl")] {
        assert!(
            read(ms).is_some_and(|it| it.status == Verdict::Critical && it.remedy.unwrap().contains(advice))
        );
    }
    let distant = |election_seconds: Option<u64>, is_local| {
        findings(|it| {
            metrics(it).round_trip = Duration::from_millis(600);
            etcd(it)[0].is_local = is_local;
            it.etcd.election_timeout = election_seconds.map(Duration::from_secs);
        })
    };
    assert_eq!([distant(None, true), distant(Some(1), true)], ["WARNING etcd.elections"; 2]);
    assert_eq!([distant(Some(8), true), distant(None, false)], ["", "UNKNOWN etcd.elections"]);
    assert_eq!(findings(|it| metrics(it).leader_changes = 40.0), "WARNING etcd.elections");
}

#[test]
fn slow_fsyncs_count_if_frequent_or_current() {
    let with = |counts: [f64; 4]| {
        findings(|it| {
            metrics(it).fsync_buckets = [0.008, 0.128, 0.512, f64::INFINITY].into_iter().zip(counts).collect()
        })
    };
    assert_eq!(with([10.0, 10.0, 12.0, 13.0]), "", "a few outliers after the start");
    assert_eq!(with([900.0, 980.0, 1_000.0, 1_000.0]), "WARNING etcd.fsync");
    assert_eq!(with([900.0, 950.0, 980.0, 1_000.0]), "CRITICAL etcd.fsync");
    assert_eq!(with([0.0; 4]), "UNKNOWN etcd.fsync");
    assert_eq!(
        findings(|it| metrics(it).recent_fsyncs = (3, Duration::from_millis(400))),
        "CRITICAL etcd.fsync"
    );
}

#[test]
fn days_to_quota_follow_the_measured_growth() {
    // A tenth of the quota was filled in the given number of days.
    let forecast = |days: f64, uptime_share: f64| {
        let outcomes = after(|it| {
            let metrics = metrics(it);
            metrics.compacted_revision = 0.0;
            metrics.quota_bytes = metrics.in_use_bytes * 10.0;
            metrics.uptime_seconds = days * DAY as f64 * uptime_share;
            metrics.puts = metrics.revision * uptime_share;
        });
        (outcomes[0].status, outcomes[0].message.rsplit(" in ").next().expect("a period").to_owned())
    };
    assert_eq!(forecast(3.5, 1.0), (Verdict::Warning, "31 days".to_owned()));
    assert_eq!(forecast(3.5, 0.25), (Verdict::Warning, "31 days".to_owned()), "after a restart of etcd");
    assert_eq!(forecast(0.5, 1.0), (Verdict::Critical, "4 days".to_owned()));
}

#[test]
fn managed_etcd_may_be_uncompacted_only_while_young() {
    let aged = |seconds: f64| {
        findings(|it| {
            it.etcd.is_managed = true;
            it.etcd.retention = Some(Duration::from_secs(600));
            let metrics = metrics(it);
            metrics.compacted_revision = 0.0;
            metrics.uptime_seconds = seconds;
            metrics.revision = seconds;
            metrics.puts = seconds;
        })
    };
    assert_eq!([aged(30.0), aged(86_400.0)], ["", "WARNING etcd.compaction"]);
}

#[test]
fn skip_selects_checks_groups_and_members() {
    let mut facts = healthy();
    facts.hosts.iter_mut().for_each(|host| host.report.as_mut().expect("a report").rest_is_open = true);
    for (text, left) in [("host.rest", 0), ("host", 0), ("host.rest:b", 1), ("all:b", 1), ("etcd", 2)] {
        let outcomes = judge(&facts, &[Skip::parse(text).expect("a check")]);
        assert_eq!(outcomes.iter().filter(|it| it.status == Verdict::Warning).count(), left, "{text}");
    }
    for text in ["all", "host.res", ""] {
        assert!(Skip::parse(text).is_err_and(|error| error.contains("etcd.fsync")), "{text}");
    }
}

#[test]
fn a_gap_or_damage_is_critical_until_a_backup_has_followed() {
    let with = |mut report: serde_json::Value| {
        report["is_checked"] = json!(true);
        report["newest"] = json!(NOW);
        findings(|facts| {
            (0..2).for_each(|member| status(facts, member).primacy.backup = parse(report.clone()))
        })
    };
    assert_eq!(with(json!({"gap": "a segment is missing"})), "CRITICAL backup.recoverable");
    assert_eq!(with(json!({"other_writer": "timeline 130"})), "CRITICAL backup.history");
    assert_eq!(with(json!({"listing_error": "no answer"})), "WARNING backup.recoverable");
    let closed = |at: i64| json!({"recoverable": [{"from": 1, "to": 2}, {"from": at, "to": NOW}]});
    assert_eq!(with(closed(NOW - 60)), "WARNING backup.recoverable");
    assert_eq!(with(closed(NOW - 2 * DAY)), "");
    let damage = |is_bypassed: bool| json!({"checks": {"failures": 1, "error": "damaged"}, "damage_found": NOW, "is_damage_bypassed": is_bypassed});
    assert_eq!(with(damage(false)), "CRITICAL backup.checksums");
    assert_eq!(with(damage(true)), "WARNING backup.checksums");
}

#[test]
fn backups_are_judged_by_the_member_that_knows_the_newest() {
    let with = |own: serde_json::Value| {
        findings(|facts| {
            status(facts, 0).primacy.backup =
                parse(json!({"is_checked": true, "newest": NOW - 9 * DAY, "is_overdue": true}));
            status(facts, 1).primacy.backup = parse(own);
        })
    };
    assert_eq!(with(json!({"is_checked": true, "newest": NOW})), "");
    assert_eq!(with(json!(null)), "WARNING backup.repository, CRITICAL backup.age");
    let failed = json!({"failures": 2, "error": "full"});
    let all = json!({"newest": NOW, "repository_error": "gone", "backups": failed, "verifications": failed});
    assert_eq!(with(all), "CRITICAL backup.repository, WARNING backup.results, CRITICAL backup.verification");
    assert_eq!(
        findings(|facts| member_report(facts, 1).copies = parse(json!({"Ok": [{"name": "1"}]}))),
        "WARNING backup.copies"
    );
}

#[test]
fn manual_lists_every_check() {
    let manual = include_str!("../../../../../docs/operations/doctor.md");
    for (id, _) in CHECKS {
        assert!(manual.contains(&format!("| `{id}` |")), "{id}");
    }
}

#[test]
fn a_host_that_is_too_slow_for_its_ttl_gets_the_missing_protection_and_a_longer_ttl() {
    let remedy = |change: fn(&mut Scheduling)| {
        let mut facts = healthy();
        change(report(&mut facts).scheduling.as_mut().expect("a report"));
        judge(&facts, &[]).into_iter().find_map(|outcome| outcome.remedy).unwrap_or_default()
    };
    assert_eq!(remedy(|it| (it.write_latency_ms, it.has_autogroups) = (1_250, true)), "");
    assert!(remedy(|it| it.write_latency_ms = 1_251).ends_with("ttl=6`"));
    assert!(remedy(|it| (it.wake_up_delay_ms, it.has_autogroups) = (2_000, true)).contains("CPUWeight"));
    assert!(remedy(|it| (it.wake_up_delay_ms, it.agent_nice) = (2_000, 0)).contains("LimitNICE"));
    assert!(
        remedy(|it| (it.wake_up_delay_ms, it.agent_nice, it.is_in_container) = (2_000, 0, true))
            .contains("request")
    );
    assert_eq!(remedy(|it| it.throttled_periods = Some(0)), "");
    assert!(remedy(|it| it.throttled_periods = Some(1)).starts_with("remove the CPU limit"));
    assert!(
        remedy(|it| (it.wake_up_delay_ms, it.postgres_nice) = (2_000, Some(0))).contains("primacy restart")
    );
}

#[test]
fn another_store_replaces_the_checks_of_etcd() {
    let server = |name: &str, answers| primacy_store::backend::Server {
        name: name.to_owned(),
        is_leader: false,
        is_learner: false,
        answers,
        has_leader: answers,
        alarms: Vec::new(),
    };
    let of_store = |servers: Vec<_>, leader| {
        let outcomes = judge(&Facts { servers: Some(servers), leader, ..healthy() }, &[]);
        assert!(outcomes.iter().all(|outcome| !outcome.id.starts_with("etcd.")));
        Vec::from_iter(outcomes.iter().filter(|it| it.id == "store.servers").map(|it| it.status))
    };
    let leader = || Ok(Some("a".to_owned()));
    assert_eq!(
        of_store(vec![server("x", true), server("y", false)], leader()),
        [Verdict::Ok, Verdict::Warning]
    );
    assert_eq!(of_store(Vec::new(), leader()), [Verdict::Ok]);
    assert_eq!(of_store(vec![server("x", true)], missing()), [Verdict::Critical]);
}

#[test]
fn a_version_that_differs_from_the_primarys_is_a_finding() {
    let with_standby = |version: &str| {
        findings(|facts| {
            for (index, version) in ["2.36", version].into_iter().enumerate() {
                facts.software.insert(facts.members[index].name.clone(), parse(json!({"Ok": {"problems": {}, "versions": {"collation de_DE": version}, "unchecked": []}})));
            }
        })
    };
    assert_eq!(["2.36", "2.27"].map(with_standby), ["", "WARNING postgres.software"]);
}

#[test]
fn large_page_tables_need_huge_pages() {
    let with = |tables: u64, uses_huge_pages: bool, page: u64| {
        after(|facts| {
            member_report(facts, 0).memory = parse(
                json!({"Ok": {"processes": 200, "page_table_bytes": tables,
                "shared_bytes": 3 * GB + 1, "uses_huge_pages": uses_huge_pages, "huge_page_bytes": page, "huge_pages_taken": 100}}),
            );
        })
    };
    let remedy = with(GB, false, 2 << 20).remove(0).remedy.expect("a remedy");
    assert!(
        remedy.contains("reserve 1537 huge pages") && remedy.contains("vm.nr_hugepages=1637"),
        "{remedy}"
    );
    assert!(
        [with(GB / 8, false, 2 << 20), with(GB, true, 2 << 20), with(GB, false, 0)].iter().all(Vec::is_empty)
    );
}

#[test]
fn unused_huge_pages_are_a_finding() {
    let with = |unused: u64| {
        let memory = json!({"processes": 9, "page_table_bytes": 0, "shared_bytes": GB, "uses_huge_pages": true,
            "huge_page_bytes": 2 << 20, "huge_pages_taken": 520, "huge_pages_unused": unused});
        after(|facts| member_report(facts, 0).memory = parse(json!({"Ok": memory})))
    };
    assert_eq!(with(511), []);
    let remedy = with(512).remove(0).remedy.expect("a remedy");
    assert!(remedy.contains("vm.nr_hugepages=520`"), "{remedy}");
}

#[test]
fn pages_that_postgres_does_not_take_can_be_released() {
    let memory = json!({"processes": 9, "page_table_bytes": 0, "shared_bytes": GB, "uses_huge_pages": false,
        "huge_page_bytes": 2 << 20, "huge_pages_taken": 0, "huge_pages_unused": 513});
    let mut findings = after(|facts| member_report(facts, 0).memory = parse(json!({"Ok": memory})));
    let remedy = findings.remove(0).remedy.expect("a remedy");
    assert!(remedy.contains("vm.nr_hugepages=0`") && remedy.contains("vm.nr_hugepages=513 "), "{remedy}");
}

#[test]
fn a_reservation_that_is_too_small_is_a_finding() {
    let with = |surplus: u64| {
        let memory = json!({"processes": 9, "page_table_bytes": 0, "shared_bytes": GB, "uses_huge_pages": true,
            "huge_page_bytes": 2 << 20, "huge_pages_taken": 520, "huge_pages_surplus": surplus});
        after(|facts| member_report(facts, 0).memory = parse(json!({"Ok": memory})))
    };
    assert_eq!(with(127), []);
    let remedy = with(128).remove(0).remedy.expect("a remedy");
    assert!(remedy.contains("vm.nr_hugepages=520`"), "{remedy}");
}

/// The outcomes of `cluster.crash` for three members that all report `handling`.
fn crash_outcomes(handling: serde_json::Value, change: impl FnOnce(&mut Facts)) -> Vec<Outcome> {
    let mut facts = healthy();
    facts.members.push(member("c", "replica"));
    for index in 0..3 {
        member_report(&mut facts, index).crash = parse(handling.clone());
    }
    change(&mut facts);
    judge(&facts, &[]).into_iter().filter(|outcome| outcome.id == "cluster.crash").collect()
}

#[test]
fn a_recovery_in_place_is_a_finding_only_if_nobody_has_chosen_it() {
    let obstacles = json!([{"cause": "no password", "remedy": "set one"}]);
    let handling = |reaction, acks| json!({"reaction": reaction, "acks": acks, "electable": ["b", "c"], "obstacles": obstacles});
    let blocked = crash_outcomes(handling("fails_over_if_faster", 1), |_| ());
    assert_eq!(blocked.iter().map(|outcome| outcome.status).collect::<Vec<_>>(), [Verdict::Warning; 3]);
    for (reaction, acks, reason) in [
        ("fails_over_if_faster", 0, "needs synchronous_mode"),
        ("fails_over_if_faster", 2, "needs 3 eligible standbys, and the cluster has 2"),
        ("awaits_start_timeout", 1, "primary_start_timeout is set"),
        ("fails_over_at_once", 1, "primary_start_timeout is 0"),
        ("lacks_early_failover", 1, "primacy.early_failover"),
    ] {
        let outcome = crash_outcomes(handling(reaction, acks), |_| ()).remove(0);
        assert!(outcome.status == Verdict::Ok && outcome.message.contains(reason), "{outcome:?}");
    }
}

/// The report of a member without obstacles.
fn unobstructed(electable: &[&str]) -> serde_json::Value {
    json!({"reaction": "fails_over_if_faster", "acks": 1, "electable": electable, "obstacles": []})
}

#[test]
fn only_the_standbys_in_the_quorum_count_for_a_crash() {
    let with_nosync = crash_outcomes(unobstructed(&["b"]), |_| ());
    assert!(with_nosync[0].message.contains("the cluster has 1"), "{with_nosync:?}");
    let with_other = crash_outcomes(unobstructed(&["b", "c"]), |facts| {
        facts.members.push(member("d", "replica"));
        let mut handling = unobstructed(&["b", "c"]);
        handling["obstacles"] = json!([{"cause": "no password", "remedy": "set one"}]);
        member_report(facts, 3).crash = parse(handling);
    });
    assert!(with_other[0].message.contains("causes a failover"), "{with_other:?}");
}

#[test]
fn a_failover_is_not_promised_in_maintenance_mode_or_without_a_standbys_report() {
    let paused = crash_outcomes(unobstructed(&["b", "c"]), |facts| {
        facts.config.as_mut().expect("a configuration").maintenance = Some((None, None));
    });
    assert!(paused[0].message.contains("maintenance mode"), "{paused:?}");
    let refused = crash_outcomes(unobstructed(&["b", "c"]), |facts| {
        member_report(facts, 2).crash = parse(json!(null));
    });
    assert_eq!(refused.iter().map(|outcome| outcome.status).collect::<Vec<_>>(), [Verdict::Unknown]);
}

#[test]
fn a_failover_is_not_promised_if_it_would_lose_a_slot() {
    let handling = unobstructed(&["b", "c"]);
    assert!(crash_outcomes(handling.clone(), |_| ())[0].message.contains("causes a failover"));
    let with_slot = crash_outcomes(handling, |facts| status(facts, 0).unreplicated_slots.push("cdc".into()));
    assert!(with_slot[0].message.contains("recovered in place"), "{with_slot:?}");
}

fn with_workload(index: usize, change: impl FnOnce(&mut Workload)) -> String {
    findings(|facts| {
        let mut workload = Workload { connection_limit: 100, max_wal_bytes: GB, ..Workload::default() };
        change(&mut workload);
        member_report(facts, index).workload = Some(Ok(workload));
    })
}

#[test]
fn connections_are_reported_before_they_are_used_up() {
    let found = [89, 90, 100].map(|count| with_workload(0, |it| it.connections = count));
    assert_eq!(found, ["", "WARNING postgres.connections", "CRITICAL postgres.connections"]);
}

#[test]
fn a_single_session_may_wait_longer_than_a_queue() {
    for (waiting, seconds, expected) in [
        (50, 4, ""),
        (2, 5, "WARNING postgres.locks"),
        (10, 5, "CRITICAL postgres.locks"),
        (1, 59, ""),
        (1, 60, "WARNING postgres.locks"),
    ] {
        let queue = LockQueue { waiting, seconds, blocker: None };
        assert_eq!(with_workload(0, |it| it.lock_queue = Some(queue)), expected, "{waiting} for {seconds} s");
    }
}

#[test]
fn a_slot_without_a_consumer_is_reported_earlier_but_only_on_the_primary() {
    for (index, name, gigabytes, is_active, is_reported) in [
        (0, "cdc", 1, false, true),
        (0, "cdc", 1, true, false),
        (0, "cdc", 2, true, true),
        (1, "cdc", 1, false, false),
        (1, "cdc", 2, false, true),
        (0, "b", 9, false, false),
    ] {
        let slot = SlotRetention { name: name.to_owned(), bytes: gigabytes * GB, is_active };
        let found = with_workload(index, |it| it.slots.push(slot));
        assert_eq!(
            found == "WARNING postgres.retained_wal",
            is_reported,
            "{index} {name} {gigabytes} {is_active}"
        );
    }
}

#[test]
fn an_age_that_autovacuum_has_not_reached_is_reported_only_if_it_is_critical() {
    for (millions, freeze_millions, expected) in [
        (999, 200, ""),
        (1_000, 200, "WARNING postgres.wraparound"),
        (1_100, 1_200, ""),
        (1_600, 2_000, "CRITICAL postgres.wraparound"),
    ] {
        let found = with_workload(0, |it| {
            it.oldest.age = millions * 1_000_000;
            it.oldest.freeze_age = freeze_millions * 1_000_000;
        });
        assert_eq!(found, expected, "{millions} million");
    }
}

#[test]
fn a_failover_is_shown_for_a_day_and_is_no_finding() {
    for (age, is_shown) in [(DAY - 1, true), (DAY, false)] {
        let mut facts = healthy();
        facts.last_failover = Some(Failover { at: NOW - age, from: None, to: "a".to_owned() });
        let outcomes = judge(&facts, &[]);
        assert_eq!(outcomes.iter().any(|it| it.is_notable), is_shown);
        assert!(outcomes.iter().all(|it| it.status <= Verdict::Ok));
    }
}
