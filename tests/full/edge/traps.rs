//! Effects of operator actions on a fleet that are not faults, including restoring from a backup.

use ef_tests::EfctlRun;
use ef_tests::cluster::{ClusterProcessId, TestCluster, TestClusterOptions, WorkerOptions};
use ef_tests::ctl::{newest_savepoint, submitted_job};
use ef_tests::fleet::TestFleet;
use ef_tests::fleet::factories::put;
use ef_tests::fleet::jobs::{FOLLOW, assert_same, await_rows, await_sites, input, sorted, submit, totals};
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::workload::WorkloadRow;

/// SQL that sends all rows to the cloud unchanged.
fn rows_up() -> String {
    input(FOLLOW)
        + "CREATE TABLE kept (source STRING, `partition` INT, seq INT)
             WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
           INSERT INTO kept SELECT source, `partition`, seq FROM input;"
}

fn kept(fleet: &TestFleet) -> Vec<String> {
    let rows = objects(&directory(&fleet.cloud.ctl.directory().join("kept")));
    let mut rows: Vec<String> =
        rows.iter().map(|row| format!("{} {} {}", row["source"], row["partition"], row["seq"])).collect();
    rows.sort();
    rows
}

fn expected<'a>(rows: impl IntoIterator<Item = &'a WorkloadRow>) -> Vec<String> {
    let mut rows: Vec<String> =
        rows.into_iter().map(|row| format!("{:?} {} {}", row.source, row.partition, row.seq)).collect();
    rows.sort();
    rows
}

fn fed(fleet: &TestFleet) -> Vec<String> {
    expected(fleet.sites.iter().flat_map(|site| &site.feeder.fed))
}

#[test]
fn rescaled_cloud_job_resumes_with_rows_of_each_site() {
    let mut fleet = TestFleet::start(seed(), &["plant-a", "plant-b"]);
    let job = submit(&mut fleet, &totals(FOLLOW));
    for parallelism in ["3", "2"] {
        fleet.feed(2);
        fleet.cloud.ctl.efctl(&["rescale", &job, "-p", parallelism]).success();
        fleet.cloud.ctl.wait_job(&job, "another parallelism", PATIENCE, |row| {
            row["state"] == "RUNNING" && row["parallelism"].as_u64() == parallelism.parse().ok()
        });
    }
    fleet.feed(2);
    let (one, above) = (tempfile::tempdir().expect("a directory"), fleet.cloud.ctl.directory());
    fleet.collect(one.path());
    EfctlRun::sql(one.path(), &totals("")).done().success();
    await_rows("after two rescales", &above.join("kept"), sorted(&one.path().join("kept")).len());
    fleet.cloud.ctl.drain(&job);
    for table in ["kept", "sums"] {
        assert_same(table, &sorted(&above.join(table)), &sorted(&one.path().join(table)));
    }
}

#[test]
fn savepoint_of_job_that_kept_running_starts_job_with_new_streams() {
    let mut fleet = TestFleet::start(seed(), &["plant-a", "plant-b"]);
    let job = submit(&mut fleet, &rows_up());
    fleet.sites[0].link.cut();
    let is_away = || fleet.cloud.ctl.try_json(&["get", "sites", "plant-a"]).is_some_and(|site| site["state"] == "AWAY");
    assert!(wait::until(PATIENCE, is_away), "the cloud sees that the link is cut");
    let refused = fleet.cloud.ctl.efctl(&["stop", &job, "--savepoint", "--drain"]);
    assert!(refused.code == Some(1) && refused.stderr.contains("offline: plant-a"), "{}", refused.stderr);
    fleet.cloud.ctl.efctl(&["savepoint", &job, "--wait"]).success();
    let savepoint = newest_savepoint(&fleet.cloud.ctl.savepoints(&job).expect("it answers")).expect("it is complete");
    fleet.cloud.ctl.efctl(&["cancel", &job, "--force", "--wait"]).success();
    fleet.sites[0].link.heal();
    let again = rows_up().replace("'path' = 'kept',", "'path' = 'kept', 'sink.allow-output-rewind' = 'true',");
    let submission = ["submit", &fleet.cloud.ctl.write_sql("again", &again), "--from-savepoint", &savepoint];
    assert!(fleet.cloud.ctl.efctl(&submission).stderr.contains("the sites starts from scratch"));
    let before = kept(&fleet);
    let job = submitted_job(&fleet.cloud.ctl.efctl_accepting_losses(&submission).success().stdout).expect("an id");
    await_sites(&fleet, &job, 2);
    fleet.feed(1);
    // Expect all rows fed so far: at the edge sites the job starts from scratch, and reads its input again.
    let all = fed(&fleet);
    let came = wait::until(PATIENCE, || kept(&fleet).len() >= before.len() + all.len());
    fleet.cloud.ctl.drain(&job);
    assert!(came, "{} rows before, {} of {} since", before.len(), kept(&fleet).len() - before.len(), all.len());
    let mut expected = [before, all].concat();
    expected.sort();
    assert_same("both jobs", &kept(&fleet), &expected);
}

#[test]
fn cloud_restored_from_backup_counts_all_missing_rows() {
    let mut fleet = TestFleet::start(seed(), &["plant-a", "plant-b"]);
    let job = submit(&mut fleet, &rows_up());
    await_rows("before the backup", &fleet.cloud.ctl.directory().join("kept"), fed(&fleet).len());
    fleet.cloud.kill();
    let (home, backup) = (fleet.cloud.ctl.directory().to_path_buf(), tempfile::tempdir().expect("a directory"));
    ["data", "kept"].iter().for_each(|part| put(&home.join(part), &backup.path().join(part)));
    fleet.cloud.restart();
    fleet.feed(3);
    await_rows("before the disk is lost", &home.join("kept"), fed(&fleet).len());
    let backlog = |site: &str| {
        let site = fleet.cloud.ctl.try_json(&["get", "sites", site])?;
        site["jobs"][0]["backlog"]["rows"].as_u64()
    };
    assert!(wait::until(PATIENCE, || ["plant-a", "plant-b"].iter().all(|site| backlog(site) == Some(0))));
    fleet.cloud.kill();
    ["data", "kept"].iter().for_each(|part| put(&backup.path().join(part), &home.join(part)));
    fleet.cloud.restart();
    fleet.feed(2);
    let newest = fleet.sites.iter().map(|site| site.feeder.partitions() - 1).min().expect("there are sites");
    let came = wait::until(PATIENCE, || {
        let rows = kept(&fleet);
        fleet.sites.iter().all(|site| rows.iter().any(|row| row.starts_with(&format!("{:?} {newest} 199", site.name))))
    });
    let job_row = || fleet.cloud.ctl.job(&job).unwrap_or_default();
    assert!(came, "new rows do not come: {:#}", job_row());
    let (found, all) = (kept(&fleet), fed(&fleet));
    assert!(found.windows(2).all(|pair| pair[0] != pair[1]), "rows came twice");
    let missing = all.iter().filter(|row| found.binary_search(row).is_err()).count() as u64;
    // Read the cloud's log for the number of rows that it reports as lost. A site deletes sent rows only in whole
    // files, so it may still be able to resend some.
    let said = ["out", "err"].map(|end| std::fs::read_to_string(home.join(format!("serve.{end}"))).unwrap_or_default());
    // The logged number of lost rows may be too high: it counts entries of the site's send log, and some of those hold
    // only a watermark.
    let counted = counted(&said.concat());
    assert!((missing..missing + 100).contains(&counted), "{missing} rows are missing, {counted} are counted");
}

/// Parses from the cloud's log output the number of rows that its job reports as lost.
fn counted(said: &str) -> u64 {
    let gap = |line: &str| {
        let (_, gap) = line.split_once(" no longer has rows ")?;
        let (from, rest) = gap.split_once(" to ")?;
        let to = rest.split(',').next()?;
        Some(to.parse::<u64>().ok()? - from.parse::<u64>().ok()? + 1)
    };
    said.lines().filter_map(gap).sum()
}

#[test]
fn coordinator_that_is_restored_from_a_backup_gets_its_workers_back() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let options = TestClusterOptions { workers: vec![WorkerOptions::new("w1")], ..TestClusterOptions::workers(0) };
    let mut cluster = TestCluster::start(work.path(), options);
    cluster.await_ready(ClusterProcessId::Worker(0));
    cluster.kill(ClusterProcessId::Coordinator);
    let (data, backup) = (work.path().join("data-coordinator"), work.path().join("backup"));
    put(&data, &backup);
    // Restart the coordinator three times, so that its Raft term is higher than the one in the backup.
    for _ in 0..3 {
        cluster.restart(ClusterProcessId::Coordinator);
        cluster.await_ready(ClusterProcessId::Coordinator);
        assert!(wait::until(PATIENCE, || cluster.workers_listed().is_some_and(|workers| workers.len() == 1)));
        cluster.kill(ClusterProcessId::Coordinator);
    }
    put(&backup, &data);
    cluster.restart(ClusterProcessId::Coordinator);
    cluster.await_ready(ClusterProcessId::Coordinator);
    let job = cluster.submit(
        "after",
        "CREATE TABLE a (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '10');
         CREATE TABLE b (n BIGINT) WITH ('connector' = 'blackhole');
         INSERT INTO b SELECT n FROM a;",
        &[],
    );
    cluster.wait_state(&job, "RUNNING", PATIENCE);
}
