//! Alerts for faults of workers, sites, certificates, tokens and disks.

use super::watch::{AlertWatcher, apply_fix, await_fixed, says};
use ef_tests::EfctlRun;
use ef_tests::cluster::{ClusterProcessId, TestCluster, TestClusterOptions};
use ef_tests::disk::TmpfsDisk;
use ef_tests::fleet::jobs::await_sites;
use ef_tests::fleet::{ServeProcess, TestFleet};
use ef_tests::group::{TestGroup, TestGroupOptions};
use ef_tests::prerequisite::Prerequisite;
use ef_tests::process::TestHost;
use ef_tests::seed::seed;
use serde_json::json;

#[test]
fn member_faults_fire_alerts_and_fixes_resolve_them() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut options =
        TestClusterOptions { tls: true, certificate_life: Some("20s".into()), ..TestClusterOptions::patient(2) };
    options.workers[1].flags = vec!["--test-version".into(), "0.0.9".into()];
    let mut cluster = TestCluster::start(work.path(), options);
    let token = cluster.efctl(&["token", "create", "--role", "viewer", "--name", "prometheus"]).success().stdout;
    let scrapes = json!([{
        "job_name": "edgeflow", "scheme": "https", "authorization": { "credentials": token.trim() },
        "tls_config": { "ca_file": work.path().join("data-coordinator/roots.pem") },
        "static_configs": [{ "targets": [cluster.http().to_string()] }],
    }]);
    let watch = AlertWatcher::start(scrapes);
    cluster.kill(ClusterProcessId::Worker(0));

    watch.fires("VersionsDiffer", "w2");
    says(&cluster, "w2", &["runs 0.0.9", "same version"]);
    cluster.kill(ClusterProcessId::Worker(1));
    cluster.set_flags(1, &[]);
    cluster.restart(ClusterProcessId::Worker(1));
    await_fixed(&cluster, "w2", &["0.0.9"]);

    // A join token works only once, and worker `w1` has already used this one.
    let (token, address) = (work.path().join("token-w1").display().to_string(), cluster.url().replace("http://", ""));
    let stranger = ["--join", &token, &address, "--id", "w3", "--data-dir", "data-w3"];
    let calls = std::thread::scope(|scope| {
        let fired = scope.spawn(|| watch.fires("CallsRefused", ""));
        let call = |_| EfctlRun::program("ef-worker", &TestHost::loopback(), work.path(), &stranger).done();
        (0..)
            .take_while(|_| !fired.is_finished())
            .map(call)
            .inspect(|done| assert_ne!(done.code, Some(0), "{done:?}"))
            .count()
    });
    assert!(calls > 5);
    says(&cluster, "", &["127.0.0.1 was refused", "token"]);

    watch.fires("WorkerLost", "w1");
    watch.fires("CertificateEnds", "w1");
    watch.answers("cluster.json", "", |query| query.contains("certificate") || query.contains("finding"));
    says(&cluster, "w1", &["certificate", "expired", "renewed"]);
    apply_fix(&cluster, &says(&cluster, "w1", &["has not reported", "start the worker again"]), "describe", "");
    cluster.restart(ClusterProcessId::Worker(0));
    await_fixed(&cluster, "w1", &[]);

    cluster.kill(ClusterProcessId::Coordinator);
    watch.fires("EdgeFlowDown", "");
}

#[test]
fn disconnected_site_fires_alerts_until_link_is_restored() {
    let fleet = TestFleet::start(seed(), &["plant-a"]);
    let watch = AlertWatcher::start(
        json!([{ "job_name": "edgeflow", "static_configs": [{ "targets": [fleet.cloud.http()] }] }]),
    );
    let sql = "SET 'execution.checkpointing.interval' = '1 s';
        CREATE TABLE pumps (note STRING) WITH ('connector' = 'datagen', 'rows-per-second' = '100', 'tier' = 'gateway', 'offline.max-size' = '8 mb');
        CREATE TABLE archive (note STRING) WITH ('connector' = 'blackhole');
        INSERT INTO archive SELECT note FROM pumps;";
    let ctl = &fleet.cloud.ctl;
    await_sites(&fleet, &ctl.submit("pumps", sql, &[]), 1);
    watch.answers("cluster.json", "", |query| !query.contains("certificate") && !query.contains("finding"));
    ef_tests::fleet::jobs::await_site(&fleet.cloud, "plant-a", "a rate", |site| {
        site["jobs"][0]["backlog"]["bytes_per_hour"].as_u64() > Some(0)
    });
    fleet.sites[0].link.cut();
    watch.fires("SiteAway", "plant-a");
    watch.fires("SiteDiskFills", "plant-a");
    apply_fix(ctl, &says(ctl, "plant-a", &["has been offline", "disk fills", "link back"]), "describe", "");
    fleet.sites[0].link.heal();
    await_fixed(ctl, "plant-a", &[]);
}

#[test]
fn full_disk_fires_alerts_until_space_is_freed() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let disk = TmpfsDisk::new(&work.path().join("data"), 256).required();
    let place = ServeProcess::start(work.path(), &[]);
    let watch =
        AlertWatcher::start(json!([{ "job_name": "edgeflow", "static_configs": [{ "targets": [place.http()] }] }]));
    let sql = "SET 'execution.checkpointing.interval' = '1 s';
        CREATE TABLE pumps (note STRING) WITH ('connector' = 'datagen', 'rows-per-second' = '100');
        CREATE TABLE archive (note STRING) WITH ('connector' = 'filesystem', 'path' = 'data/archive', 'format' = 'json');
        INSERT INTO archive SELECT note FROM pumps;";
    let job = place.ctl.submit("pumps", sql, &[]);
    place.ctl.wait_checkpoint(&job, 1);
    disk.fill();
    watch.fires("CoordinatorDiskFills", "");
    watch.fires("JobWaitsForDisk", "pumps");
    apply_fix(&place.ctl, &says(&place.ctl, "pumps", &["disk", "Free up space"]), "get savepoints", "");
    disk.free();
    ["pumps", ""].iter().for_each(|name| await_fixed(&place.ctl, name, &[]));
}

#[test]
fn coordinator_faults_fire_alerts_and_fixes_resolve_them() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut group = TestGroup::start(work.path(), TestGroupOptions::loopback(3, false));
    let targets: Vec<&String> = group.members.iter().map(|member| &member.http).collect();
    let scrapes = json!([{ "job_name": "edgeflow", "static_configs": [{ "targets": targets }] }]);
    let watch = AlertWatcher::start(scrapes);

    let (copies, moved) = (work.path().join("state/cluster"), work.path().join("moved"));
    std::fs::rename(&copies, &moved).expect("it is ours");
    std::fs::write(&copies, "").expect("writable");
    group.ctl.submit("change", "SELECT 1;", &[]);
    group.kill(2);
    watch.fires("MajorityAtRisk", "");
    says(&group.ctl, "c3", &["One more failure loses the majority"]);
    watch.fires("MetadataCopyFails", "");
    says(&group.ctl, "", &["copy of the cluster's metadata"]);
    group.kill(1);
    watch.fires("NoLeader", "");

    std::fs::remove_file(&copies).and_then(|()| std::fs::rename(&moved, &copies)).expect("it is ours");
    (1..3).for_each(|member| group.restart(member));
    await_fixed(&group.ctl, "c3", &["does not answer"]);
    await_fixed(&group.ctl, "", &["copy of the cluster's metadata"]);
}
