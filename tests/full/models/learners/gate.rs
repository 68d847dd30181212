//! The promotion gate, and the problems of learners that `efctl why` names.

use super::{FAST, counted, workspace};
use ef_tests::EfctlRun;
use ef_tests::fleet::ServeProcess;
use ef_tests::wait::{self, PATIENCE};
use serde_json::Value;
use std::path::Path;

/// Trains the model `m`, and returns its state in the registry.
fn train_model(work: &Path, options: &str, input: &str, label: &str) -> Value {
    let sql = format!(
        "{} CREATE MODEL m INPUT (x DOUBLE) OUTPUT (o DOUBLE) WITH ('provider' = 'learn', 'algorithm' = {options}, 'publish.min-rows' = '2000');
         SELECT COUNT(o) FROM ML_LEARN(TABLE (SELECT {input} AS x, {label} AS label, ts FROM t), MODEL m, DESCRIPTOR(label), DESCRIPTOR(x));",
        counted(2000, 1, FAST)
    );
    super::rows(work, &sql);

    let described =
        EfctlRun::new(work, &["describe", "model", "m", "--registry", "registry", "-o", "json"]).done().success();
    serde_json::from_str::<Value>(&described.stdout).expect("JSON")["change"]["state"].take()
}

#[test]
fn version_must_beat_a_constant_and_match_the_champion() {
    for (options, label) in [
        ("'linear-regression'", "x"),
        ("'linear-regression', 'federated' = 'true'", "x"),
        ("'naive-bayes', 'window.time' = '1 h'", "x > 0.5"),
        ("'boosted-trees', 'budget' = '0.2'", "x > 0.5"),
    ] {
        let work = workspace();
        let assert_outcome = |options: &str, input: &str, label: &str, champion: Option<u64>, reason: &str| {
            let state = train_model(work.path(), options, input, label);
            let held_back = state["held_back"].as_str().expect("a string");
            assert_eq!(state["aliases"]["champion"].as_u64(), champion, "{options}: {state}");
            assert!(held_back.contains(reason) && held_back.is_empty() == reason.is_empty(), "{options}: {state}");
        };

        assert_outcome(options, "y", label, None, "no better than a constant");
        assert_outcome(options, "x", label, Some(2), "");
        assert_outcome(&format!("{options}, 'publish.gate' = 'false'"), "y", label, Some(3), "");
    }

    let work = workspace();
    train_model(work.path(), "'linear-regression'", "x", "x");
    let state = train_model(work.path(), "'linear-regression', 'l2' = '2'", "x", "x");
    assert!(
        state["aliases"]["champion"] == 1 && state["held_back"].to_string().contains("worse than the champion"),
        "{state}"
    );
}

#[test]
fn why_names_a_held_version_and_a_lasting_alarm_while_training_continues() {
    let work = workspace();
    let mut cloud = ServeProcess::start(&work.path().join("cloud"), &[]);
    let mut site = cloud.child(&work.path().join("oslo"), "gateway", "oslo");
    let send_rows = |file: &str, write_row: &dyn Fn(u32, u32) -> String| {
        let lines: String = (0..600).map(|n| write_row(n, n * 37 % 100)).collect();
        std::fs::write(work.path().join(file), lines).expect("writable");
        std::fs::rename(work.path().join(file), work.path().join("oslo/in").join(file)).expect("writable");
    };
    let sql = "SET 'execution.checkpointing.interval' = '200 ms';
        CREATE TABLE t (pump STRING, x DOUBLE, failed BOOLEAN, serviced BOOLEAN) WITH ('connector' = 'filesystem', 'path' = 'in',
          'format' = 'csv', 'source.monitor-interval' = '100 ms', 'tier' = 'gateway', 'site.key' = 'pump');
        CREATE MODEL m INPUT (x DOUBLE) OUTPUT (p DOUBLE) WITH ('provider' = 'learn', 'algorithm' = 'logistic-regression',
          'federated' = 'true', 'publish.interval' = '200 ms', 'window.rows' = '500');
        CREATE MODEL normal INPUT (x DOUBLE) OUTPUT (p DOUBLE) WITH ('provider' = 'learn', 'algorithm' = 'mahalanobis', 'warm-up.rows' = '50');
        CREATE TABLE o (p DOUBLE) WITH ('connector' = 'blackhole', 'tier' = 'gateway');
        INSERT INTO o SELECT p FROM ML_LEARN(TABLE t, MODEL m, DESCRIPTOR(failed), DESCRIPTOR(x));
        INSERT INTO o SELECT p FROM ML_LEARN(TABLE t PARTITION BY pump, MODEL normal, DESCRIPTOR(x), MAP['reset', 'serviced']);";
    cloud.ctl.submit("learners", sql, &[]);

    // The pump is stopped during its warm-up, and the labels have nothing to do with the input.
    send_rows("1.csv", &|n, x| format!("p7,{},{},false\n", if n < 50 { 0 } else { 1 + x }, n / 100 % 2 == 0));
    cloud.ctl.await_finding(
        "Site `oslo`: Model `normal`: an alarm does not end: it has lasted for more than 256 rows of `p7`",
    );
    cloud.ctl.await_finding("is held back: it is no better than a constant");
    cloud.restart();
    cloud.ctl.await_finding("is held back: it is no better than a constant");

    site.restart();
    send_rows("2.csv", &|n, x| format!("p7,{x},{},{}\n", x > 60, n == 0));
    let has_champion = || {
        cloud
            .ctl
            .try_json(&["describe", "model", "m"])
            .is_some_and(|it| it["change"]["state"]["aliases"]["champion"].is_u64())
    };
    let read_findings = || cloud.ctl.efctl(&["why"]).stdout;
    assert!(wait::until(PATIENCE, || has_champion() && !read_findings().contains("Model")), "{}", read_findings());
}
