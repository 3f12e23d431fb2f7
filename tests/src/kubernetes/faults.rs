//! Faults and ordinary operations under load.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::hosts::{TIMEOUT, name};
use super::release::Release;
use super::workload::{Report, Workload};
use crate::lab::shell::{retry, wait_until};
use crate::network::{Host, NODES};
use crate::system::postgres;

/// Runs `fault` with the primary's pod and node, and waits until the cluster is healthy again.
fn under_load(release: &Release, fault: impl FnOnce(&Workload, &str, Host) -> Result<()>) -> Result<Report> {
    release.wait_healthy(3)?;
    let (workload, primary) = (release.workload()?, release.primary()?);
    fault(&workload, &primary, release.node_of(&primary)?)?;
    release.wait_healthy(3)?;
    workload.finish()
}

/// Waits until another pod is the only one that is labelled as the primary, and commits through the Service.
fn wait_for_successor(release: &Release, workload: &Workload, former: &str) -> Result<()> {
    wait_until("another pod is the primary", TIMEOUT, || Ok(release.primary()? != former))?;
    workload.wait_for_commits()
}

fn assert_undisturbed(report: &Report) -> Result<String> {
    ensure!(report.failures == 0, "{report}");
    Ok(report.to_string())
}

pub(super) fn commands(release: &Release) -> Result<String> {
    let (hosts, primary) = (release.0, release.primary()?);
    let list = release.exec("shop-0", "primacy list")?;
    ensure!(["shop-0", "shop-1", "shop-2"].iter().all(|name| list.contains(name)), "{list}");
    retry("doctor finds no problem", 60, || release.exec("shop-0", "primacy doctor"))?;
    let library =
        "psql -XAtc \"select count(*) from pg_settings where name = 'primacy.enforce_synchronous_commit'\"";
    ensure!(release.exec(&primary, library)? == "1", "the commit library is not active");
    let psql = postgres::packaged_bin_dir()?.join("psql");
    for (service, is_standby) in [("shop", "f"), ("shop-replicas", "t")] {
        let script = format!(
            "kubectl get secret shop-tls -o 'jsonpath={{.data.ca\\.crt}}' | base64 -d > ~/ca.crt
             export PGPASSWORD=$(kubectl get secret shop-passwords -o 'jsonpath={{.data.superuser}}' | base64 -d)
             '{}' -XAtc 'select pg_is_in_recovery()' \"host={service}.default.svc hostaddr={} user=postgres \
                 sslmode=verify-full sslrootcert=$HOME/ca.crt\"",
            psql.display(),
            release.address(service)?
        );
        ensure!(
            retry("a client connects", 30, || hosts.sh(&script))? == is_standby,
            "{service} leads to the wrong role"
        );
    }
    let standby = &release.labelled("replica")?[0];
    let proxy = "sh -c 'timeout 20 primacy proxy --read-write 127.0.0.1:6432 > /dev/null 2>&1 & sleep 2
        psql -XAtc \"select inet_server_addr()\" \"host=127.0.0.1 port=6432 user=lab\"'";
    let reached = release.exec(standby, proxy)?;
    ensure!(
        release.get(&format!("pod {primary}"))?["status"]["podIP"] == reached,
        "the proxy leads to {reached}"
    );
    let report = under_load(release, |workload, primary, _| {
        release.exec("shop-0", "primacy switchover --force")?;
        wait_for_successor(release, workload, primary)
    })?;
    Ok(format!("list, doctor, both Services and the proxy work; switchover: {report}"))
}

pub(super) fn isolation(release: &Release) -> Result<Report> {
    under_load(release, |workload, primary, node| {
        release.0.isolate(node)?;
        // Polling the API meanwhile would compete with the failover for the CPU.
        sleep(Duration::from_secs(5));
        wait_for_successor(release, workload, primary)?;
        release.0.heal(node)
    })
}

pub(super) fn crash(release: &Release) -> Result<Report> {
    under_load(release, |workload, primary, node| {
        release.0.crash(node)?;
        wait_for_successor(release, workload, primary)?;
        release.0.boot(node)
    })
}

pub(super) fn drain(release: &Release) -> Result<Report> {
    under_load(release, |workload, primary, node| {
        release.0.sh(&format!("kubectl drain {} --delete-emptydir-data", name(node)))?;
        wait_for_successor(release, workload, primary)?;
        let other = &release.labelled("replica")?[0];
        let eviction = format!(
            "kubectl drain {} --delete-emptydir-data --dry-run=server --timeout=3s",
            name(release.node_of(other)?)
        );
        let refusal = release.0.sh(&eviction).err().map(|error| error.to_string()).unwrap_or_default();
        ensure!(refusal.contains("disruption budget"), "a second member can be evicted: {refusal}");
        release.0.sh(&format!("kubectl uncordon {}", name(node))).map(drop)
    })
}

/// The volumes also lose their mode, so that the kubelet applies `fsGroup` to every file, as some storage drivers always do.
pub(super) fn deletion(release: &Release) -> Result<Report> {
    under_load(release, |_, _, _| {
        for node in NODES {
            release.0.sh(&format!("chmod g-s '{}'/lib/volumes/*", release.0.home(node).display()))?;
        }
        release.delete_pods("-l app.kubernetes.io/instance=shop")
    })
}

pub(super) fn upgrade(release: &Release) -> Result<Report> {
    let secrets =
        || release.0.sh("kubectl get secret shop-passwords shop-tls -o 'jsonpath={.items[*].data}'");
    let before = secrets()?;
    for node in NODES {
        release.0.ctr(node, "images tag --force localhost/primacy:1 localhost/primacy:2")?;
    }
    let report = under_load(release, |_, _, _| release.helm("upgrade", "--set image.tag=2").map(drop))?;
    let images = release.0.sh("kubectl get pods -o 'jsonpath={.items[*].spec.containers[0].image}'")?;
    ensure!(images == ["localhost/primacy:2"; 3].join(" "), "{images}");
    ensure!(secrets()? == before, "the upgrade has changed a Secret");
    Ok(report)
}

pub(super) fn agent_crash(release: &Release) -> Result<String> {
    let report = under_load(release, |_, primary, _| {
        release.exec(primary, "sh -c 'kill -KILL $(cat /var/lib/primacy/main/data.run/agent.lock)'")?;
        release.wait_logged(primary, "the agent has crashed")?;
        sleep(Duration::from_secs(10));
        ensure!(release.primary()? == primary, "the crash has caused a failover");
        Ok(())
    })?;
    assert_undisturbed(&report)
}

pub(super) fn api_outage(release: &Release) -> Result<String> {
    let report = under_load(release, |_, _, _| {
        release.0.kill_api()?;
        sleep(Duration::from_secs(60));
        release.0.start_api()?;
        sleep(Duration::from_secs(10));
        Ok(())
    })?;
    assert_undisturbed(&report)
}

/// The kubelets and kube-proxy are still reconnecting to the API server when these faults follow [`api_outage`].
pub(super) fn faults_after_api_outage(release: &Release) -> Result<Report> {
    under_load(release, |workload, primary, node| {
        release.0.crash(node)?;
        release.0.boot(node)?;
        wait_for_successor(release, workload, primary)?;
        release.wait_healthy(3)?;
        release.delete_pods("-l role=replica")
    })
}

pub(super) fn scaling(release: &Release) -> Result<Report> {
    under_load(release, |_, _, _| {
        // The lab has three nodes, and the rules of the old pods would keep a fourth pod away.
        release.helm("upgrade", "--set antiAffinity.required=false")?;
        release.wait_healthy(3)?;
        release.helm("upgrade", "--set antiAffinity.required=false,replicas=4")?;
        release.wait_healthy(4)?;
        if release.primary()? != "shop-3" {
            release.exec("shop-0", "primacy switchover --force --candidate shop-3")?;
        }
        release.helm("upgrade", "--set antiAffinity.required=false")?;
        release.0.sh("kubectl wait --for=delete --timeout=120s pod/shop-3")?;
        release.wait_healthy(3)?;
        retry("the member is forgotten", 60, || release.exec("shop-0", "primacy forget shop-3")).map(drop)
    })
}

/// The pods that scaling removes do not keep the last one in strict mode, whichever pod is the primary.
pub(super) fn scaling_to_one(release: &Release) -> Result<String> {
    let mut reports = Vec::new();
    for primary in ["shop-0", "shop-2"] {
        release.wait_healthy(3)?;
        if release.primary()? != primary {
            release.exec("shop-0", &format!("primacy switchover --force --candidate {primary}"))?;
        }
        let report = under_load(release, |workload, _, _| {
            release.0.sh("kubectl scale statefulset shop --replicas=1")?;
            release.wait_healthy(1)?;
            workload.wait_for_commits()?;
            release.0.sh("kubectl scale statefulset shop --replicas=3").map(drop)
        })?;
        reports.push(format!("from {primary}: {report}"));
    }
    Ok(reports.join("; "))
}

pub(super) fn reinstallation(release: &Release) -> Result<String> {
    release.workload()?.finish()?;
    let count = || release.exec(&release.primary()?, "psql -XAt lab -c 'select count(*) from lab_rows'");
    let before = count()?;
    release.0.sh("helm uninstall shop; kubectl wait --for=delete --timeout=120s pods -l app.kubernetes.io/instance=shop")?;
    release.helm("install", "")?;
    release.wait_healthy(3)?;
    ensure!(count()? == before, "{before} rows have become {}", count()?);
    Ok(format!("all {before} rows are there; {}", release.workload()?.finish()?))
}
