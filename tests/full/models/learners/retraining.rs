//! Versions by event time, and `'algorithm' = 'auto'`.

use super::*;

/// A job that learns from the rows of `table` with this condition, with a version for each day.
fn daily(table: &str, condition: &str, options: &str) -> String {
    format!(
        "{table} SET 'execution.checkpointing.interval' = '50 ms';
         CREATE MODEL m INPUT (x DOUBLE, y DOUBLE) OUTPUT (p DOUBLE)
         WITH ('provider' = 'learn', 'algorithm' = {options}, 'publish.every' = '1 d', 'publish.min-rows' = '10');
         CREATE TABLE o WITH ('connector' = 'blackhole') AS
         SELECT p FROM ML_LEARN(TABLE (SELECT *, x + y / 3 > 1 AS failed FROM t WHERE {condition}), MODEL m, DESCRIPTOR(failed), DESCRIPTOR(x, y));"
    )
}

/// The end of each version's window, and its digest.
fn digests(sql: &str, kills: usize) -> Vec<(Value, Value)> {
    let work = workspace();
    let versions = || versions(&work.path().join("state"), "m");
    run_with_kills(work.path(), sql, kills, || versions().len());
    versions().into_iter().map(|version| (version["window_end_ms"].clone(), version["sha256"].clone())).collect()
}

#[test]
fn history_gives_the_same_versions_at_any_speed_and_after_kills() {
    // 30 days of 96 rows. A window of 7 days has more rows than a fit takes.
    let options = "'boosted-trees', 'budget' = '0.2', 'window.time' = '7 d', 'window.rows' = '300'";
    let fast = digests(&daily(&counted(2880, 900, FAST), "TRUE", options), 0);
    assert_eq!(fast.len(), 30);
    assert_eq!(digests(&daily(&counted(2880, 900, 1500), "TRUE", options), 4), fast);
    let window_alone = digests(&daily(&counted(2880, 900, FAST), "n >= 13 * 96 AND n < 20 * 96", options), 0);
    assert_eq!(window_alone.last(), fast.get(19));
}

#[test]
fn backlog_of_more_versions_than_a_checkpoint_holds_publishes_each_once() {
    let sql = daily(&counted(2400, 4320, FAST), "TRUE", "'logistic-regression'");
    let uncut = digests(&sql, 0);
    assert_eq!(uncut.len(), 120);
    assert_eq!(digests(&sql, 3), uncut);
}

#[test]
#[ignore = "needs ../shared"]
fn auto_chooses_trees_for_milling_machines() {
    let work = workspace();
    let declared = format!(
        "{} CREATE MODEL m INPUT ({AI4I_INPUTS}) OUTPUT (score DOUBLE) WITH ('provider' = 'learn', 'algorithm' = 'auto');",
        ai4i()
    );
    let part = |is: &str| format!("TABLE (SELECT * FROM machines WHERE MOD(id, 5) {is} 0), MODEL m");
    rows(
        work.path(),
        &format!("{declared} SELECT COUNT(*) FROM ML_LEARN({}, DESCRIPTOR(failed), {AI4I_COLUMNS});", part("<>")),
    );
    let auc = auc(&rows(
        work.path(),
        &format!("{declared} SELECT failed AS label, score FROM ML_PREDICT({}, {AI4I_COLUMNS});", part("=")),
    ));
    let described =
        EfctlRun::new(work.path(), &["describe", "model", "m", "--registry", "registry"]).done().success().stdout;
    println!("AUC {auc}\n{described}");
    let table: Vec<&str> = described.lines().skip_while(|line| !line.contains("ALGORITHM")).skip(1).take(6).collect();
    assert!(
        auc >= 0.965
            && table.len() == 6
            && table.iter().any(|line| line.contains("boosted-trees") && line.ends_with("yes"))
    );
}

#[test]
fn auto_chooses_a_linear_model_for_a_linear_formula_also_after_kills() {
    let sql = counted(3000, 60, 3000)
        + "SET 'execution.checkpointing.interval' = '50 ms';
           CREATE MODEL m INPUT (x DOUBLE, y DOUBLE) OUTPUT (z DOUBLE)
           WITH ('provider' = 'learn', 'algorithm' = 'auto', 'task' = 'regression', 'publish.every' = '1 d');
           CREATE VIEW v AS SELECT *, 30 * x - 20 * y + MOD(n * n * 13 + n, 101) / 101e0 AS label FROM t;
           CREATE TABLE o WITH ('connector' = 'blackhole') AS SELECT z FROM ML_LEARN(TABLE v, MODEL m, DESCRIPTOR(label), DESCRIPTOR(x, y));";
    let [uncut, killed] = [0, 2].map(|kills| {
        let work = workspace();
        let versions = || versions(&work.path().join("state"), "m");
        run_with_kills(work.path(), &sql, kills, || versions().len());
        versions().into_iter().map(|version| format!("{} {}", version["source"], version["sha256"])).collect::<Vec<_>>()
    });
    assert!(uncut.len() == 3 && uncut.iter().all(|version| version.contains("auto (linear-regression")), "{uncut:?}");
    assert_eq!(killed, uncut);
}
