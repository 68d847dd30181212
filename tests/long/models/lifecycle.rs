//! The life cycle of a model: sites send rows, the cloud trains the model and rolls its versions out to the sites, and
//! labels that arrive days later evaluate them.

use ef_tests::cluster::{ClusterProcessId, TestCluster, TestClusterOptions};
use ef_tests::ctl::EfctlClient;
use ef_tests::fleet::TestFleet;
use ef_tests::rows::directory;
use ef_tests::seed::seed;
use ef_tests::table::objects;
use ef_tests::wait::{self, PATIENCE};
use ef_tests::{onnx, web};
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

const DAY_MS: i64 = 86_400_000;
const MACHINES: usize = 40;

/// Converts milliseconds since the start of 1980 to milliseconds since 1970.
fn timestamp(ms: i64) -> i64 {
    3652 * DAY_MS + ms
}

/// SQL that evaluates each prediction against its machine's failures in the next seven days. `at`: options of the source tables.
fn judged(at: &str, model: &str, below: &Path) -> String {
    let table = |name: &str, columns: &str| {
        format!(
            "CREATE TABLE {name} (machine STRING, {columns} ms BIGINT, ts AS TO_TIMESTAMP_LTZ(ms, 3), WATERMARK FOR ts AS ts - INTERVAL '9' DAY) WITH ({at}
               'connector' = 'filesystem', 'path' = '{}', 'format' = 'json', 'source.monitor-interval' = '50 ms');",
            below.join(name).display()
        )
    };
    table("readings", "heat DOUBLE,")
        + &table("failures", "")
        + &format!(
            "SET 'execution.checkpointing.interval' = '200 ms';
             CREATE MODEL failure INPUT (heat DOUBLE) OUTPUT (alerted BOOLEAN, version BIGINT METADATA) WITH ({model});
             CREATE TABLE guards (version BIGINT, judged BIGINT, false_alerts BIGINT, wrong BIGINT)
               WITH ('connector' = 'model-guard', 'model' = 'failure');
             CREATE VIEW scored AS
               SELECT * FROM ML_PREDICT(TABLE readings, MODEL failure, DESCRIPTOR(heat), MAP['split-key', 'machine']);
             CREATE VIEW judged AS SELECT s.heat, s.version, s.alerted, f.machine IS NOT NULL AS failed FROM scored s
               LEFT JOIN failures f ON f.machine = s.machine AND f.ts BETWEEN s.ts AND s.ts + INTERVAL '7' DAY;
             INSERT INTO guards SELECT version, 1, IF(alerted AND NOT failed, 1, 0), IF(alerted <> failed, 1, 0)
               FROM judged WHERE version IS NOT NULL;"
        )
}

/// Simulated machines that report every eight days. A hot machine usually fails within a week, a cold one occasionally.
struct Plant {
    name: String,
    directory: PathBuf,
    rng: SmallRng,
    round: i64,
    /// For each reading so far: whether it was hot, and whether its machine failed within the week.
    truth: Vec<(bool, bool)>,
}

impl Plant {
    fn new(name: &str, directory: &Path, seed: u64) -> Plant {
        ["readings", "failures"]
            .iter()
            .for_each(|table| std::fs::create_dir_all(directory.join(table)).expect("writable"));
        Plant {
            name: name.into(),
            directory: directory.into(),
            rng: SmallRng::seed_from_u64(seed),
            round: 0,
            truth: vec![],
        }
    }

    fn feed(&mut self) {
        let at = self.round * 8 * DAY_MS;
        // Add a failure row for a dummy machine without readings, only to advance the watermark of the failures table.
        let (mut readings, mut failures) = (vec![], vec![json!({"machine": self.name, "ms": timestamp(at)})]);
        for machine in (0..MACHINES).map(|number| format!("{}-{number}", self.name)) {
            let is_hot = self.rng.random_bool(0.2);
            let heat = self.rng.random_range(0.0..10.0) + if is_hot { 90.0 } else { 50.0 };
            let fails = self.rng.random_bool(if is_hot { 0.9 } else { 0.02 });
            // Choose when the simulated machine fails: at the end of the period that a prediction covers, just after
            // it, or at a random time within it.
            let after =
                [7 * DAY_MS, 7 * DAY_MS + 1, self.rng.random_range(0..7 * DAY_MS)][self.rng.random_range(0..9).min(2)];
            readings.push(json!({"machine": machine, "heat": heat, "ms": timestamp(at)}));
            failures.extend(fails.then(|| json!({"machine": machine, "ms": timestamp(at + after)})));
            self.truth.push((is_hot, fails && after <= 7 * DAY_MS));
        }
        failures.shuffle(&mut self.rng);
        self.write(readings, failures);
    }

    fn write(&mut self, readings: Vec<Value>, failures: Vec<Value>) {
        for (table, rows) in [("failures", failures), ("readings", readings)] {
            let (hidden, text) =
                (self.directory.join("next"), rows.iter().map(|row| format!("{row}\n")).collect::<String>());
            std::fs::write(&hidden, text).expect("writable");
            std::fs::rename(hidden, self.directory.join(format!("{table}/{:05}.json", self.round))).expect("writable");
        }
        self.round += 1;
    }
}

fn register(ctl: &EfctlClient, file: &[u8]) {
    std::fs::write(ctl.directory().join("m.onnx"), file).expect("writable");
    ctl.efctl(&["model", "register", "failure", "m.onnx"]).success();
}

/// The value of the metric `edgeflow_model_<name>` for one model version and one guard (quality check).
fn metric(http: &str, name: &str, version: u32, guard: &str) -> Option<f64> {
    let sample = format!("edgeflow_model_{name}{{model=\"failure\",version=\"{version}\",guard=\"{guard}\"}} ");
    web::page(http, "/metrics").ok()?.body.lines().find_map(|line| line.strip_prefix(&sample)?.parse().ok())
}

#[test]
fn delayed_labels_match_recomputation_despite_kills() {
    let work = tempfile::tempdir().expect("a temporary directory");
    let (mut cluster, mut plant) =
        (TestCluster::start(work.path(), TestClusterOptions::patient(2)), Plant::new("a", work.path(), seed()));
    register(&cluster, &onnx::logistic(&[1.0], -75.0));
    let id = cluster.submit("judge", &judged("", "'provider' = 'registry'", work.path()), &["-p", "1"]);
    for who in [
        ClusterProcessId::Worker(0),
        ClusterProcessId::Coordinator,
        ClusterProcessId::Worker(1),
        ClusterProcessId::Worker(0),
    ] {
        cluster.wait_state(&id, "RUNNING", PATIENCE);
        for _ in 0..10 {
            plant.feed();
            wait::nap(Duration::from_millis(40));
        }
        cluster.kill(who);
        cluster.restart(who);
        cluster.await_ready(who);
    }
    // Final rows that advance event time far enough for the predictions of all earlier readings to be evaluated.
    let end = |machine| vec![json!({"machine": machine, "heat": 50, "ms": timestamp(1000 * DAY_MS)})];
    plant.write(end("one"), end("another"));
    let count = |is_it: fn(&&(bool, bool)) -> bool| plant.truth.iter().filter(is_it).count() as f64;
    let (all, false_alerts, wrong) = (count(|_| true), count(|it| it.0 && !it.1), count(|it| it.0 != it.1));
    let found = |name: &str, guard: &str| metric(&cluster.http().to_string(), name, 1, guard);
    assert!(wait::until(PATIENCE, || found("judged_rows_total", "wrong") >= Some(all)), "{}", cluster.tails());
    println!("{all} predictions, {false_alerts} false alerts, {wrong} wrong");
    assert_eq!(found("judged_rows_total", "wrong"), Some(all));
    assert_eq!(found("false_alerts_total", "false_alerts"), Some(false_alerts));
    assert_eq!(found("accuracy", "wrong"), Some(1.0 - wrong / all));
}

struct LifecycleFixture {
    fleet: TestFleet,
    plants: Vec<Plant>,
}

impl LifecycleFixture {
    /// Feeds all sites until the model's description, at the cloud or at `site`, satisfies `is_it`.
    #[track_caller]
    fn until(&mut self, what: &str, site: Option<usize>, is_it: impl Fn(&Value) -> bool) -> Value {
        let (ctl, mut last) = (site.map_or(&self.fleet.cloud.ctl, |site| &self.fleet.sites[site].place.ctl), None);
        let found = wait::found(PATIENCE, || {
            self.plants.iter_mut().for_each(Plant::feed);
            wait::nap(Duration::from_millis(100));
            last = ctl.try_json(&["describe", "model", "failure"]);
            last.clone().filter(&is_it)
        });
        let found = found.unwrap_or_else(|| panic!("not {what}: {last:?}"));
        println!("{what}: {}", found["change"]["message"]);
        found
    }

    fn roll_out(&self, version: &str, more: &[&str]) {
        self.fleet.cloud.ctl.efctl(&[&["model", "rollout", "failure", version], more].concat()).success();
    }

    fn versions_at(&self, site: usize) -> BTreeSet<u64> {
        let rows = objects(&directory(&self.plants[site].directory.join("scores")));
        rows.iter().filter_map(|row| row["version"].as_u64()).collect()
    }
}

/// The sites that score with `version` as their current model version and `candidate` as the one being rolled out.
fn sites_with(model: &Value, version: u64, candidate: u64) -> Vec<&str> {
    let is_it = |used: &&Value| used["scores"] == true && used["version"] == version && used["candidate"] == candidate;
    model["uses"].as_array().into_iter().flatten().filter(is_it).filter_map(|used| used["site"].as_str()).collect()
}

#[test]
fn model_is_trained_in_cloud_rolled_out_evaluated_and_rolled_back() {
    let fleet = TestFleet::start(seed(), &["a", "b", "c"]);
    let plants =
        (0..).zip(&fleet.sites).map(|(at, site)| Plant::new(&site.name, site.place.ctl.directory(), seed() ^ at));
    let mut circle = LifecycleFixture { plants: plants.collect(), fleet };
    let model =
        "'provider' = 'learn', 'algorithm' = 'naive-bayes', 'publish.interval' = '0 s', 'publish.min-rows' = '400'";
    let sql = judged("'tier' = 'gateway', 'site.key' = 'machine',", model, Path::new(""))
        + "CREATE TABLE scores (version BIGINT) WITH ('connector' = 'filesystem', 'path' = 'scores', 'format' = 'json', 'tier' = 'gateway');
           CREATE TABLE learned (right_ BOOLEAN) WITH ('connector' = 'blackhole');
           INSERT INTO scores SELECT version FROM scored;
           INSERT INTO learned SELECT alerted = failed
             FROM ML_LEARN(TABLE (SELECT heat, failed FROM judged), MODEL failure, DESCRIPTOR(failed), DESCRIPTOR(heat));";
    circle.fleet.cloud.ctl.submit("circle", &sql, &[]);
    circle.until("learned above", None, |model| sites_with(model, 1, 0) == ["a", "b", "c"]);

    // Test case: a bad model version, which always alerts, is rolled back based on the labels from two sites while the
    // third is offline.
    circle.fleet.sites[2].link.cut();
    register(&circle.fleet.cloud.ctl, &onnx::logistic(&[0.0], 9.0));
    circle.roll_out("2", &["--steps", "50%,100%", "--every", "1h"]);
    let model =
        circle.until("taken back", None, |it| it["change"]["kind"] == "ROLLBACK" && sites_with(it, 1, 0).len() == 3);
    assert!(model["change"]["message"].as_str().is_some_and(|text| text.contains("guard `false_alerts`")), "{model}");
    assert!(metric(&circle.fleet.cloud.http(), "false_alerts_total", 2, "false_alerts") > Some(10.0));

    // A good model version is rolled out in steps. The offline site restarts with its current version, and catches up when it
    // reconnects.
    circle.fleet.sites[2].place.restart();
    register(&circle.fleet.cloud.ctl, &onnx::logistic(&[1.0], -75.0));
    let quick =
        ["--steps", "shadow,50%", "--sites", "site=a", "--every", "1ms", "--min-rows", "60", "--guard", "errors"];
    circle.roll_out("3", &quick);
    let model = circle.until("promoted", None, |model| sites_with(model, 3, 0) == ["a", "b"]);
    assert!(model["tallies"].to_string().contains("shadow.disagrees"), "the site reports its shadow: {model}");
    circle.until("scoring alone", Some(2), |model| sites_with(model, 1, 0) == [""]);
    assert_eq!((circle.versions_at(0), circle.versions_at(2)), ([1, 2, 3].into(), [1].into()));
    circle.fleet.sites[2].link.heal();
    circle.until("everywhere", None, |model| sites_with(model, 3, 0) == ["a", "b", "c"]);

    // A site that loses its link during a model rollout stops the rollout based on its own evaluation counts, and
    // reports that to the cloud later.
    circle.roll_out("2", &["--steps", "50%", "--sites", "site=c", "--every", "1h"]);
    let describe = || circle.fleet.cloud.ctl.json(&["describe", "model", "failure"]);
    assert!(wait::until(PATIENCE, || sites_with(&describe(), 3, 2) == ["c"]), "{}", describe());
    circle.fleet.sites[2].link.cut();
    circle.until("withdrawn", Some(2), |it| it["change"]["kind"] == "ROLLBACK" && sites_with(it, 3, 0) == [""]);
    circle.fleet.sites[2].link.heal();
    circle.until("taken back again", None, |it| it["change"]["kind"] == "ROLLBACK" && sites_with(it, 3, 0).len() == 3);
}
