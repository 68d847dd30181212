//! Jobs under load while leaders are killed, cut off and upgraded.

use crate::full::cluster::coordinators::failover::{ONE_ROW, has_files, savepoint, took_effect_once};
use crate::full::cluster::coordinators::{CheckedJob, isolate, network, scale};
use ef_tests::group::{TestGroup, TestGroupOptions};
use ef_tests::rows::{assert_same, csv, directory, ndjson};
use ef_tests::seed::seed;
use ef_tests::shared;
use ef_tests::wait::{self, PATIENCE};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;
use std::time::{Duration, Instant};

#[test]
fn coordinators_are_upgraded_and_downgraded_one_at_a_time_under_load() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut group = TestGroup::start(work.path(), TestGroupOptions::loopback(3, true));
    group.add_workers(2, 0);
    let mut job = CheckedJob::submit(&group.ctl, &[]);
    // The old version lacks tokens that fix labels, and stops if it meets one in the log.
    let old = ["--test-feature-level".to_string(), "3".into()];
    let labelled_token = ["token", "create", "--role", "site", "--label", "line=1"];
    for flags in [&old[..], &[], &old] {
        for member in 0..3 {
            group.signal(member, libc::SIGTERM);
            assert_eq!(group.await_exit(member).0, Some(0));
            group.members[member].flags = flags.into();
            group.restart(member);
            group.await_voters(3);
            let [id, path] = savepoint(&group.ctl, &job.id);
            group.ctl.efctl(&["delete", "savepoint", &id]).success();
            assert!(!has_files(path));
            job.progresses();
        }
        let level = if flags.is_empty() { 4 } else { 3 };
        assert!(wait::until(PATIENCE, || group.listed(0).iter().all(|it| it["feature_level"] == level)));
        if flags.is_empty() {
            assert!(wait::until(PATIENCE, || group.ctl.try_json(&labelled_token).is_some()));
            job.progresses();
            // Without a clean stop, the new command is still in the log.
            group.kill(0);
            let error = group.refusal(0, &old);
            assert!(error.contains("it needs feature level 4"), "{error}");
            group.restart(0);
            group.await_voters(3);
        } else {
            let refusal = group.ctl.efctl(&labelled_token).stderr;
            assert!(refusal.contains("upgrade all coordinators first"), "{refusal}");
        }
    }
    assert_eq!(job.restarts(&group.ctl), 0);
    job.finish(&group.ctl);
}

#[test]
fn hot_items_are_exact_and_never_restart_while_leaders_are_killed_and_cut_off() {
    let net = network();
    let kills = scale("EDGEFLOW_LEADER_KILLS", 3);
    let seed = seed();
    let faults = kills + kills.div_ceil(5);
    let mut random = SmallRng::seed_from_u64(seed);
    let nexmark = ef_tests::data("nexmark");
    let work = tempfile::tempdir().expect("a temporary directory");
    let mut group = TestGroup::start(work.path(), TestGroupOptions::in_namespaces(&net));
    group.add_workers(3, 0);
    let events = shared::text(&nexmark.join("events_100k.ndjson.gz"));
    let events: Vec<&str> = events.lines().collect();
    let monitored = "'path' = 'events', 'source.monitor-interval' = '100 ms', 'scan.parallelism' = '1'";
    let ddl = shared::text(&nexmark.join("queries/ddl.sql")).replace("'path' = 'events.ndjson'", monitored);
    let query = shared::text(&nexmark.join("queries/q5.sql"));
    std::fs::create_dir(work.path().join("events")).expect("writable");
    let sql = format!("SET 'execution.checkpointing.interval' = '500 ms';\n{ddl}\n{query}");
    let job = group.ctl.submit("q5", &sql, &["-p", "6"]);
    group.ctl.wait_checkpoint(&job, 0);

    let mut elections = Vec::new();
    let mut acknowledged = 0;
    for (fault, part) in events.chunks(events.len().div_ceil(faults)).enumerate() {
        std::fs::write(work.path().join("part"), part.join("\n") + "\n").expect("writable");
        std::fs::rename(work.path().join("part"), work.path().join(format!("events/{fault:03}"))).expect("writable");
        let leader = group.await_voters(3);
        let name = format!("during-{fault}");
        let submit = group.ctl.efctl_started(&["submit", &group.ctl.write_sql(&name, ONE_ROW)]);
        wait::lasting(Duration::from_millis(random.random_range(0..60)));
        let is_cut = fault % 6 == 1;
        if is_cut {
            isolate(&net, leader)
        } else {
            group.kill(leader)
        }
        let since = Instant::now();
        let successor = &group.members[group.await_leader(leader)].owner;
        elections.push(since.elapsed());
        let epoch = successor.wait_checkpoint(&job, 0)["last_checkpoint"].as_u64().expect("an epoch");
        let row = successor.wait_checkpoint(&job, epoch);
        assert_eq!(
            row["restarts"],
            0,
            "EDGEFLOW_SEED={seed}, fault {fault}: {}",
            successor.efctl(&["events", &job]).stdout
        );
        acknowledged += usize::from(took_effect_once(successor, &name, &submit.wait().expect("efctl ends")));
        if is_cut { net.heal_all() } else { group.restart(leader) }
    }
    let read = |job: &Value| job["operators"].as_array().into_iter().flatten().any(|it| it["rows_out"] == events.len());
    assert!(wait::until(PATIENCE, || group.ctl.try_json(&["describe", "job", &job]).is_some_and(|job| read(&job))));
    group.ctl.drain(&job);
    let (columns, expected) = csv(&shared::text(&shared::either(&nexmark, "expected/q5.csv")));
    assert_same("q5", ndjson(&directory(&work.path().join("out/q5")), &columns), expected, 0.0);
    assert_eq!(group.ctl.job(&job).expect("it is listed")["restarts"], 0);
    elections.sort();
    let median = elections[elections.len() / 2];
    let longest = elections[elections.len() - 1];
    shared::say(&format!(
        "{faults} leaders lost: elections {median:?}, at most {longest:?}; {acknowledged} submits succeeded"
    ));
}
