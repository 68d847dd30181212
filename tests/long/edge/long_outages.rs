//! Sites that are offline for long: their backlog, their late rows, and the changes that they have missed.

use crate::full::edge::fleet::feed_padded;
use ef_tests::fleet::TestFleet;
use ef_tests::fleet::jobs::*;
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde_json::Value;

#[test]
fn alarms_overtake_backlog_and_full_log_drops_and_counts_oldest_rows() {
    let seed = seed();
    let mut rng = SmallRng::seed_from_u64(seed);
    let fleet = TestFleet::start(seed, &["plant-a"]);
    let table = |name: &str, columns: &str, options: &str| {
        format!(
            "CREATE TABLE {name} ({columns}) WITH ('connector' = 'filesystem', 'path' = '{name}', 'format' = 'json'{options});"
        )
    };
    let read = format!(
        ", {FOLLOW} 'tier' = 'gateway', 'offline.max-size' = '4 mb', 'offline.on-full' = 'drop-oldest',
         'link.rate-limit' = '128 kb'"
    );
    let sql = "SET 'execution.checkpointing.interval' = '200 ms';".to_string()
        + &table("in", "n INT, pad STRING", &read).replace("TABLE in", "TABLE input")
        + &table("alerts", "n INT", ", 'tier' = 'gateway'")
        + &table("alarms", "n INT", ", 'link.priority' = 'high'")
        + &table("kept", "n INT, pad STRING", "")
        + "INSERT INTO alerts SELECT n FROM input WHERE n % 100 = 0;
           INSERT INTO alarms SELECT n FROM input WHERE n % 100 = 0;
           INSERT INTO kept SELECT n, pad FROM input;";
    let job = fleet.cloud.ctl.submit("fleet", &sql, &[]);
    await_sites(&fleet, &job, 1);
    let (site, cloud) = (&fleet.sites[0].place, &fleet.cloud);
    let [kept, alarms] = ["kept", "alarms"].map(|table| cloud.ctl.directory().join(table));
    let alerts = site.ctl.directory().join("alerts");
    feed_padded(site, &mut rng, 0..100);
    await_rows("before the cut", &kept, 100);

    fleet.sites[0].link.cut();
    for part in 0..5 {
        feed_padded(site, &mut rng, 100 + part * 600..700 + part * 600);
        await_rows("local alerts while the log is full", &alerts, 7 + 6 * part as usize);
    }
    fleet.sites[0].link.heal();
    feed_padded(site, &mut rng, 3100..3101);
    await_rows("alarms", &alarms, 32);
    let waits = 3101 - directory(&kept).lines().count();
    let lost = || -> u64 {
        let job = cloud.ctl.json(&["describe", "job", &job]);
        let operators = job["operators"].as_array().expect("it has operators").iter();
        operators.map(|operator| operator["dropped_rows"].as_u64().unwrap_or(0)).sum()
    };
    let (mut found, mut last) = (Vec::new(), 0);
    let all = wait::until(2 * PATIENCE, || {
        last = lost();
        found = objects(&directory(&kept)).iter().map(|row| row["n"].as_u64().expect("a number")).collect();
        found.len() as u64 + last >= 3101
    });
    assert!(all, "EDGEFLOW_SEED={seed}: {} rows came and {last} are counted as lost, of 3101", found.len());
    found.sort_unstable();
    found.dedup();
    assert_eq!(found.len() as u64 + last, 3101, "EDGEFLOW_SEED={seed}");
    assert!(
        last > 600 && waits as u64 > last + 600,
        "{last} rows are lost, and {waits} waited when the alarms were there"
    );
    assert!(found.ends_with(&[3098, 3099, 3100]), "the newest rows are kept");
    await_site(cloud, "plant-a", "dropped rows", |site| {
        site["jobs"][0]["backlog"]["dropped_rows"].as_u64() >= Some(last)
    });
    for place in [cloud, site] {
        let jobs = place.ctl.jobs().expect("it answers");
        let id = jobs[0]["id"].as_str().expect("a job has an id");
        let said = place.ctl.efctl(&["describe", "job", id]).success().stdout;
        assert!(said.contains("lost rows of") || said.contains("dropped rows of"), "{said}");
    }
}

#[test]
fn new_and_reconnected_sites_converge_to_desired_state() {
    let seed = seed();
    let mut fleet = TestFleet::start(seed, &["plant-a"]);
    let version = |columns: &str, also: &str| {
        input(FOLLOW)
            + &format!(
                "CREATE TABLE kept (source STRING, `partition` INT, seq INT{columns})
                   WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
                 INSERT INTO kept SELECT source, `partition`, seq{also} FROM input;"
            )
    };
    let job = submit(&mut fleet, &version("", ""));
    fleet.add("plant-b");
    fleet.add("plant-c");
    await_sites(&fleet, &job, 3);
    fleet.feed(2);

    fleet.sites[0].link.cut();
    await_site(&fleet.cloud, "plant-a", "AWAY", |site| site["state"] == "AWAY");
    fleet.feed(2);
    let file = fleet.cloud.ctl.write_sql("second", &version(", amount BIGINT", ", amount"));
    fleet.cloud.ctl.efctl(&["submit", &file, "--replace", &job]).success();
    fleet.feed(2);
    fleet.sites[0].link.heal();
    let revision = |revision: u64| {
        move |site: &Value| site["jobs"][0]["revision"] == revision && site["jobs"][0]["state"] == "RUNNING"
    };
    for site in ["plant-a", "plant-b", "plant-c"] {
        await_site(&fleet.cloud, site, "revision 2", revision(2));
    }
    let before = fleet.sites.iter().map(|site| site.feeder.partitions()).collect::<Vec<_>>();
    fleet.feed(2);

    let above = fleet.cloud.ctl.directory().join("kept");
    let fed: Vec<_> = fleet.sites.iter().flat_map(|site| &site.feeder.fed).collect();
    await_rows("both revisions", &above, fed.len());
    let rows = objects(&directory(&above));
    let mut found: Vec<String> =
        rows.iter().map(|row| format!("{} {} {}", row["source"], row["partition"], row["seq"])).collect();
    let mut expected: Vec<String> =
        fed.iter().map(|row| format!("{:?} {} {}", row.source, row.partition, row.seq)).collect();
    found.sort();
    expected.sort();
    assert_same("both revisions", &found, &expected);
    for row in &rows {
        let site = fleet.sites.iter().position(|site| row["source"] == *site.name).expect("a site's row");
        let same = |fed: &&&ef_tests::workload::WorkloadRow| {
            row["source"] == *fed.source && row["partition"] == fed.partition && row["seq"] == fed.seq
        };
        let is_new = row["partition"].as_u64() >= Some(before[site].into());
        let amount = row.get("amount").filter(|amount| !amount.is_null());
        if is_new || amount.is_some() {
            let fed = fed.iter().find(same).expect("checked above");
            assert_eq!(amount, Some(&fed.amount.into()), "{row:?}");
        }
    }

    fleet.cloud.ctl.efctl(&["cancel", &job, "--force"]).success();
    for site in &fleet.sites {
        let runs = |row: &Value| !["CANCELLED", "FINISHED"].contains(&row["state"].as_str().unwrap_or_default());
        let ended = || site.place.ctl.jobs().is_some_and(|jobs| !jobs.iter().any(runs));
        assert!(wait::until(PATIENCE, ended), "{}: {:#?}", site.name, site.place.ctl.jobs());
    }
}

#[test]
fn windows_close_without_long_offline_site_and_its_rows_are_late() {
    let seed = seed();
    let what = format!("EDGEFLOW_SEED={seed}");
    let mut fleet = TestFleet::start(seed, &["plant-a", "plant-b", "plant-c"]);
    let late = "CREATE TABLE late (source STRING, `partition` INT, seq INT)
                  WITH ('connector' = 'filesystem', 'path' = 'late', 'format' = 'json');";
    let job =
        submit(&mut fleet, &(totals(&format!("{FOLLOW} 'offline.max-hold' = '5 s', 'late.table' = 'late',")) + late));
    fleet.sites[0].link.cut();
    // Event time of the other two sites advances to 8 s, while that of the offline site does not advance.
    fleet.feed(10);
    assert!(wait::until(PATIENCE, || has_closed(&fleet, 4000)), "{what}: windows wait for a site that is away");
    let event = "site `plant-a`, offline since";
    let told = |fleet: &TestFleet| fleet.cloud.ctl.efctl(&["events", &job]).success().stdout.matches(event).count();
    assert!(wait::until(PATIENCE, || told(&fleet) == 1), "{what}: {}", told(&fleet));
    let late = fleet.cloud.ctl.directory().join("late");
    assert_eq!(directory(&late), "", "{what}: rows of sites that are connected");

    fleet.sites[0].link.heal();
    await_kept(&what, &fleet);
    assert!(wait::until(PATIENCE, || !directory(&late).is_empty()), "{what}: no row is late");
    let rows = objects(&directory(&late));
    assert!(rows.iter().all(|row| row["source"] == "plant-a"), "{what}: {:?}", rows.last());
    let counted = |operators: &Value| -> u64 {
        operators.as_array().into_iter().flatten().filter_map(|operator| operator["late_rows"].as_u64()).sum()
    };
    let all = || counted(&fleet.cloud.ctl.json(&["describe", "job", &job])["operators"]);
    assert!(wait::until(PATIENCE, || all() >= rows.len() as u64), "{what}: {} of {} are counted", all(), rows.len());
    // The reconnected site has sent its backlog, so the cloud's watermark waits for it again.
    fleet.feed(10);
    assert!(wait::until(PATIENCE, || has_closed(&fleet, 14_000)), "{what}: event time does not go on");
    assert_eq!(told(&fleet), 1, "{what}: once for each time it is away");
}
