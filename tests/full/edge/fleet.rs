//! One SQL job over a cloud and its sites produces the same result as one process over all the data, despite kills and
//! link cuts. A site keeps running without the cloud, and later receives the decisions that the cloud made meanwhile.

use ef_tests::EfctlRun;
use ef_tests::events::{BASE_MS, timestamp};
use ef_tests::fleet::jobs::*;
use ef_tests::fleet::{ServeProcess, TestFleet};
use ef_tests::netns::NamespaceNetwork;
use ef_tests::prerequisite::Prerequisite;
use ef_tests::process::{TestProcess, binary};
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use std::fmt::Write;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tempfile::TempDir;

#[test]
fn three_sites_match_one_process_despite_kills_and_link_cuts() {
    let seed = seed();
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut fleet = TestFleet::start(seed, &["plant-a/line-1", "plant-a/line-2", "plant-b"]);
    let job = submit(&mut fleet, &totals(FOLLOW));
    // Each fault hits the cloud, a site, or a site's link.
    let mut faults: Vec<(&str, usize)> =
        (0..3).flat_map(|site| [("site", site), ("link", site), ("cloud", 0)]).collect();
    faults.shuffle(&mut rng);
    for (fault, site) in &faults {
        fleet.feed(3);
        wait::lasting(Duration::from_millis(rng.random_range(100..1000)));
        match *fault {
            "site" => fleet.sites[*site].place.restart(),
            "cloud" => fleet.cloud.restart(),
            _ => {
                fleet.sites[*site].link.cut();
                fleet.feed(2);
                wait::lasting(Duration::from_millis(rng.random_range(0..1000)));
                fleet.sites[*site].link.heal();
            }
        }
    }
    fleet.feed(2);

    let what = format!("EDGEFLOW_SEED={seed}, after {faults:?}");
    let one = tempfile::tempdir().expect("a temporary directory");
    fleet.collect(one.path());
    EfctlRun::sql(one.path(), &totals("")).done().success();
    let above = fleet.cloud.ctl.directory();
    let expected = sorted(&one.path().join("kept"));
    await_rows(&what, &above.join("kept"), expected.len());
    fleet.cloud.ctl.drain(&job);
    assert_same(&what, &sorted(&above.join("kept")), &expected);
    assert_same(&what, &sorted(&above.join("sums")), &sorted(&one.path().join("sums")));
}

/// SQL with windows that share slices, and every aggregate function whose partial results can be merged.
fn merged(options: &str) -> String {
    let insert = |table: &str, window: &str| {
        format!(
            "CREATE TABLE {table} (window_start TIMESTAMP(3), window_end TIMESTAMP(3), k STRING, n BIGINT, large BIGINT, total BIGINT,
               mean BIGINT, least BIGINT, highest BIGINT, spread DOUBLE)
             WITH ('connector' = 'filesystem', 'path' = '{table}', 'format' = 'json');
             INSERT INTO {table} SELECT window_start, window_end, k, COUNT(*), COUNT(*) FILTER (WHERE amount > 5000), SUM(amount),
               AVG(amount), MIN(amount), MAX(amount), ROUND(STDDEV_POP(amount), 3)
             FROM TABLE({window}) GROUP BY k, window_start, window_end;"
        )
    };
    input(options)
        + "CREATE TABLE kept (source STRING, `partition` INT, seq INT)
             WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
           INSERT INTO kept SELECT source, `partition`, seq FROM input;"
        + &insert("hops", "HOP(TABLE input, DESCRIPTOR(ts), INTERVAL '1' SECOND, INTERVAL '3' SECOND)")
        + &insert("steps", "CUMULATE(TABLE input, DESCRIPTOR(ts), INTERVAL '1' SECOND, INTERVAL '4' SECOND)")
}

#[test]
fn partial_aggregates_of_killed_sites_match_one_process() {
    let seed = seed();
    let mut fleet = TestFleet::start(seed, &["plant-a", "plant-b"]);
    let job = submit(&mut fleet, &merged(FOLLOW));
    for site in [0, 1, 0] {
        fleet.feed(3);
        fleet.sites[site].place.restart();
    }
    fleet.feed(2);
    let one = tempfile::tempdir().expect("a temporary directory");
    fleet.collect(one.path());
    EfctlRun::sql(one.path(), &merged("")).done().success();
    let above = fleet.cloud.ctl.directory();
    await_rows("all rows", &above.join("kept"), sorted(&one.path().join("kept")).len());
    // Drain the job, because the last window slices are still open at the sites.
    fleet.cloud.ctl.drain(&job);
    for table in ["hops", "steps"] {
        let what = format!("EDGEFLOW_SEED={seed}: {table}");
        assert_same(&what, &sorted(&above.join(table)), &sorted(&one.path().join(table)));
    }
}

#[test]
fn site_runs_and_restarts_without_cloud_and_alerts_once() {
    let seed = seed();
    let mut fleet = TestFleet::start(seed, &["plant-a/line-1"]);
    let job = submit(&mut fleet, &alerts(FOLLOW));
    let local = fleet.sites[0].place.ctl.directory().join("alerts");
    let alerts_seen = || directory(&local).lines().count();

    fleet.sites[0].link.cut();
    // Holds the temporary file system to which the test may move a site's data, so that it stays mounted while the site runs.
    let mut mount = None;
    for restart in 0..=5 {
        if restart == 5 {
            fleet.sites[0].place.kill();
            mount = Some(mount_elsewhere(&fleet.sites[0].place.ctl.directory().join("data")));
        }
        if restart > 0 {
            fleet.sites[0].place.restart();
        }
        let before = alerts_seen();
        fleet.feed(8);
        assert!(wait::until(PATIENCE, || alerts_seen() > before), "EDGEFLOW_SEED={seed}: no alerts without the cloud");
        let jobs = fleet.sites[0].place.ctl.jobs().expect("the site's own coordinator answers");
        let own = |row: &Value| row["state"] == "RUNNING" && row["part"]["job"] == *job;
        assert!(jobs.len() == 1 && own(&jobs[0]), "{jobs:#?}");
    }
    let above = fleet.cloud.ctl.directory().join("kept");
    let fed = fleet.sites[0].feeder.fed.len();
    assert!(directory(&above).lines().count() < fed, "the link is cut");
    fleet.sites[0].link.heal();
    await_rows("after the link is back", &above, fed);

    let one = tempfile::tempdir().expect("a temporary directory");
    fleet.collect(one.path());
    EfctlRun::sql(one.path(), &alerts("")).done().success();
    assert_same("above", &sorted(&above), &sorted(&one.path().join("kept")));
    // The site's input is unbounded, so its last windows are still open.
    let end = timestamp(BASE_MS + 1000 * i64::from(fleet.sites[0].feeder.partitions() - 7));
    let closed = |path: &Path| -> Vec<String> {
        let is_closed =
            |line: &String| objects(line)[0]["window_start"].as_str().is_some_and(|start| start < end.as_str());
        sorted(path).into_iter().filter(is_closed).collect()
    };
    let expected = closed(&one.path().join("alerts"));
    assert!(wait::until(PATIENCE, || closed(&local).len() >= expected.len()), "alerts are missing");
    assert_same("alerts", &closed(&local), &expected);
    drop((fleet, mount));
}

/// Moves the same files to another file system, as when a machine remounts its disk after a reboot.
fn mount_elsewhere(data: &Path) -> TempDir {
    let mount = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a temporary directory");
    let copied = Command::new("cp").arg("-a").arg(data).arg(mount.path()).status().expect("cp is there");
    assert!(copied.success());
    std::fs::remove_dir_all(data).expect("nobody uses it");
    std::os::unix::fs::symlink(mount.path().join("data"), data).expect("writable");
    mount
}

#[test]
fn windows_close_without_deleted_site_across_restart_and_it_can_rejoin() {
    let seed = seed();
    let what = format!("EDGEFLOW_SEED={seed}");
    let mut fleet = TestFleet::start(seed, &["plant-a", "plant-b"]);
    let job = submit(&mut fleet, &totals(FOLLOW));
    let delete = |fleet: &TestFleet, args: &[&str]| fleet.cloud.ctl.efctl(&[&["delete", "site"], args].concat());
    let refused = delete(&fleet, &["plant-a"]);
    assert!(refused.code == Some(1) && refused.stderr.contains("is connected"), "{}", refused.stderr);
    fleet.sites[0].link.cut();
    await_site(&fleet.cloud, "plant-a", "AWAY", |site| site["state"] == "AWAY");
    fleet.feed(10);
    assert_eq!(delete(&fleet, &["plant-a", "--dry-run"]).success().stdout, "site plant-a deleted (dry run)\n");
    assert!(!has_closed(&fleet, 4000), "{what}: the site is waited for");
    let deleted = delete(&fleet, &["plant-a"]).success();
    assert!(deleted.stderr.contains("waited at the site"), "{}", deleted.stderr);
    assert!(wait::until(PATIENCE, || has_closed(&fleet, 4000)), "{what}: windows wait for a deleted site");
    assert_eq!(listed(&fleet.cloud, "plant-a"), None);
    assert!(fleet.cloud.ctl.efctl(&["events", &job]).success().stdout.contains("site `plant-a` was deleted"));
    fleet.cloud.restart();
    fleet.feed(6);
    assert!(wait::until(PATIENCE, || has_closed(&fleet, 10_000)), "{what}: a deleted site is back after a restart");

    // Reconnect the site that was deleted in the cloud; it still has its old data on disk.
    fleet.sites[0].link.heal();
    await_site(&fleet.cloud, "plant-a", "CONNECTED", |site| site["state"] == "CONNECTED");
    await_kept(&what, &fleet);
}

#[test]
fn sites_are_listed_with_their_backlog() {
    let mut fleet = TestFleet::start(seed(), &["plant-a"]);
    // Rows stay in the site's backlog until the cloud has completed two checkpoints; a longer interval makes that observable.
    let job = submit(&mut fleet, &totals(FOLLOW).replace("'200 ms'", "'3 s'"));
    let rows = |site: &Value| site["jobs"][0]["backlog"]["rows"].as_u64().unwrap_or(0);
    let is = |state: &'static str| move |site: &Value| site["state"] == state;
    fleet.sites[0].link.cut();
    await_site(&fleet.cloud, "plant-a", "AWAY", is("AWAY"));
    fleet.feed(4);
    // Ask the edge site itself for its backlog of unsent rows, which it knows before the cloud does.
    let waits_there = || {
        let here = fleet.sites[0].place.ctl.jobs().and_then(|jobs| jobs.first()?["id"].as_str().map(String::from));
        let description = here.and_then(|job| fleet.sites[0].place.ctl.try_json(&["describe", "job", &job]));
        description.is_some_and(|job| job["backlog"]["rows"].as_u64() > Some(0))
    };
    assert!(wait::until(PATIENCE, waits_there), "no row waits at the site");
    fleet.sites[0].link.heal();
    // A site reports its status to the cloud as soon as it reconnects, and then every ten seconds.
    await_site(&fleet.cloud, "plant-a", "a backlog", |site| is("CONNECTED")(site) && rows(site) > 0);
    await_site(&fleet.cloud, "plant-a", "no backlog", |site| is("CONNECTED")(site) && rows(site) == 0);
    let table = fleet.cloud.ctl.efctl(&["get", "sites"]).success().stdout;
    assert!(table.contains("CONNECTED") && table.contains(" 1/1 "), "{table}");
    let description = fleet.cloud.ctl.efctl(&["describe", "site", "plant-a"]).success().stdout;
    assert!(description.contains(&job), "{description}");
}

/// Feeds a site rows with these sequence numbers, each about 2 KiB on the link.
pub fn feed_padded(site: &ServeProcess, rng: &mut SmallRng, numbers: std::ops::Range<u32>) {
    let mut lines = String::new();
    for n in numbers.clone() {
        let pad: String = (0..256).map(|_| format!("{:016x}", rng.random::<u64>())).collect();
        writeln!(lines, r#"{{"n":{n},"pad":"{pad}"}}"#).expect("a string grows");
    }
    let (to, name) = (site.ctl.directory().join("in"), format!("{:06}.ndjson", numbers.start));
    std::fs::write(to.join(format!(".{name}")), lines).expect("the test's own directory is writable");
    std::fs::rename(to.join(format!(".{name}")), to.join(name)).expect("same directory");
}

#[test]
fn columns_that_must_stay_at_a_site_do_and_results_name_the_site() {
    let mut fleet = TestFleet::start(seed(), &["plant-a"]);
    let text = |query: &str| {
        input(&format!("{FOLLOW} 'residency.columns' = 'k',"))
            .replace("k STRING", "k STRING, site STRING METADATA VIRTUAL")
            + "CREATE TABLE seen (site STRING, keys BIGINT) WITH ('connector' = 'filesystem', 'path' = 'seen', 'format' = 'json');"
            + query
    };
    let leaks = text("\nINSERT INTO seen SELECT UPPER(k), 1 FROM input;");
    let file = fleet.cloud.ctl.write_sql("leaks", &leaks);
    let refused = fleet.cloud.ctl.efctl(&["submit", &file]);
    let said = "`UPPER(k)` would leave tier gateway for table `seen` at tier cloud, and column `k` of table `input` must not leave its tier";
    assert!(refused.code != Some(0) && refused.stderr.contains(said), "{}", refused.stderr);
    assert_eq!(fleet.cloud.ctl.jobs().map(|jobs| jobs.len()), Some(0));

    let counts = "INSERT INTO seen SELECT site, COUNT(DISTINCT k)
                    FROM TABLE(TUMBLE(TABLE input, DESCRIPTOR(ts), INTERVAL '2' SECOND)) GROUP BY site, window_start, window_end;";
    let job = fleet.cloud.ctl.submit("counts", &text(counts), &[]);
    await_sites(&fleet, &job, 1);
    fleet.feed(20);
    let seen = fleet.cloud.ctl.directory().join("seen");
    await_rows("results of the site", &seen, 1);
    let rows = objects(&directory(&seen));
    assert!(rows.iter().all(|row| row["site"] == "plant-a" && row["keys"].as_u64() > Some(0)), "{rows:?}");
}

#[test]
fn one_command_joins_a_site_over_a_network() {
    let net = NamespaceNetwork::new(2).required();
    let hosts = [0, 1].map(|host| net.host(host));
    let homes = [(); 2].map(|()| tempfile::tempdir().expect("a temporary directory"));
    let serve = |host: usize, data: &str, args: &[&str]| {
        let mut command = hosts[host].command(&binary("efctl"));
        command.args(["serve", "--data-dir", data, "--slots", "4", "--memory", "128mb"]).args(args);
        command.current_dir(homes[host].path()).env("HOME", homes[host].path());
        let mut process = TestProcess::start(data, command, homes[host].path()).unwrap_or_else(|e| panic!("{e:#}"));
        process.ready(PATIENCE).unwrap_or_else(|e| panic!("{e:#}"));
        process
    };
    let coordinator = format!("{}:7070", hosts[0].ip);
    let _cloud = serve(0, "data", &["--listen", &coordinator, "--http", &format!("{}:7071", hosts[0].ip)]);
    let owner = homes[0].path().join("data").display().to_string();
    let efctl = |host: usize, args: &[&str]| {
        EfctlRun::on(&hosts[host], homes[host].path(), args).env("HOME", homes[host].path())
    };
    let above = |args: &[&str]| efctl(0, args).env("EFCTL_COORDINATOR", &owner).done().success().stdout;
    let token =
        above(&["token", "create", "--role", "site", "--site", "plant-a/*", "--tier", "gateway", "--uses", "2"]);
    let join = ["--parent", &coordinator, "--join", token.trim(), "--site"];
    let wrong = efctl(1, &["serve", "--data-dir", "wrong", "--http", "127.0.0.1:0", "--listen", "127.0.0.1:0"]);
    let wrong = wrong.args(&join).arg("plant-b").done();
    assert!(wrong.code != Some(0) && wrong.stderr.contains("plant-b"), "{}", wrong.stderr);
    let mut site = serve(1, "data", &[join.as_slice(), &["plant-a/line-1"]].concat());

    std::fs::create_dir(homes[1].path().join("in")).expect("writable");
    std::fs::write(homes[0].path().join("fleet.sql"), totals(FOLLOW)).expect("writable");
    above(&["submit", "fleet.sql"]);
    let feed = |name: &str| {
        let row =
            format!(r#"{{"source":"{name}","partition":0,"seq":0,"k":"k","amount":1,"ts":"2026-03-14 00:00:00"}}"#);
        std::fs::write(homes[1].path().join(format!("in/{name}.ndjson")), row + "\n").expect("writable");
    };
    let kept = homes[0].path().join("kept");
    feed("first");
    await_rows("over TLS", &kept, 1);
    // Restart the site without its join token, as after a reboot.
    drop(site);
    site = serve(1, "data", &["--parent", &coordinator, "--site", "plant-a/line-1"]);
    feed("second");
    await_rows("after a restart", &kept, 2);
    drop(site);
    let sites: Value = serde_json::from_str(&above(&["get", "sites", "-o", "json"])).expect("JSON");
    assert_eq!(
        sites.as_array().map(|sites| sites.iter().map(|site| site["name"].clone()).collect::<Vec<_>>()),
        Some(vec!["plant-a/line-1".into()])
    );
}
