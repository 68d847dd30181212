//! The recipes of docs/guides/anomalies.md, as printed there, on a machine with planted stops, modes, faults and repairs.

use ef_tests::table::{json, objects};
use ef_tests::{EfctlRun, repository};
use serde_json::Value;

/// The columns of `readings`, as SQL expressions of the row number `n`. Noise is added to the vibration.
struct Machine {
    vibration: &'static str,
    running: &'static str,
    product: &'static str,
    serviced: &'static str,
}

const HEALTHY: Machine = Machine { vibration: "2", running: "TRUE", product: "'a'", serviced: "FALSE" };

impl Machine {
    fn declare_readings(&self) -> String {
        let Machine { vibration, running, product, serviced } = self;
        format!(
            "CREATE TABLE readings (n BIGINT, machine AS 'pump', ts AS TO_TIMESTAMP_LTZ(n, 0), `running` AS {running},
               vibration AS {vibration} + MOD(n * 37, 11) / 50e0, amps AS IF(n = 2990, 12e0, 10e0) + MOD(n, 2),
               product AS {product}, serviced AS {serviced}, WATERMARK FOR ts AS ts)
             WITH ('connector' = 'datagen', 'rows-per-second' = '10000000', 'fields.n.kind' = 'sequence',
               'fields.n.start' = '0', 'fields.n.end' = '2999');"
        )
    }

    /// Runs a recipe, and returns the numbers of the rows that it reports, and the job's summary.
    fn run_recipe(&self, recipe: &str) -> (Vec<u64>, Value) {
        let work = tempfile::tempdir().expect("a temporary directory");
        let sql = self.declare_readings() + &recipe.replace("SELECT machine, ts,", "SELECT n,");
        let run = EfctlRun::sql(work.path(), &sql).args(&["-p", "1", "--summary-json", "summary.json"]);

        let rows = objects(&run.done().success().stdout);
        let mut numbers = Vec::from_iter(rows.iter().map(|row| row["n"].as_u64().expect("a row number")));
        numbers.sort_unstable();
        (numbers, json(&work.path().join("summary.json")))
    }
}

/// The manual's example that contains `mark`, without its table.
fn read_recipe(mark: &str) -> String {
    let page = std::fs::read_to_string(repository().join("docs/guides/anomalies.md")).expect("the manual");
    let mut examples = page.split("```").filter_map(|block| block.strip_prefix("sql\n"));
    let example = examples.find(|example| example.contains(mark)).expect("the example");
    example.split_inclusive(';').filter(|statement| !statement.starts_with("CREATE TABLE")).collect()
}

#[test]
fn small_fault_is_found_after_the_repair_of_a_large_one() {
    let vibration = "CASE WHEN n BETWEEN 900 AND 999 THEN 50 WHEN n >= 2000 THEN 4 ELSE 2 END";
    let machine = Machine { vibration, serviced: "n = 1000", ..HEALTHY };

    for model in ["MODEL normal", "MODEL together"] {
        let (rows, summary) = machine.run_recipe(&read_recipe(model));
        assert_eq!(rows, Vec::from_iter((900..1000).chain(2000..3000)), "{model}");
        assert_eq!(summary["warm_up_rows"], 800, "{model}");
    }
}

#[test]
fn stops_modes_and_a_repair_during_a_stop_leave_only_the_fault() {
    let machine = Machine {
        vibration: "CASE WHEN n < 505 OR n BETWEEN 1500 AND 1604 THEN 0 WHEN MOD(n, 2) = 1 THEN 20
            WHEN n >= 2800 THEN 4 ELSE 2 END + IF(n > 1550, 3, 0)",
        running: "n >= 500 AND n NOT BETWEEN 1500 AND 1599",
        product: "IF(MOD(n, 2) = 1, 'a', 'b')",
        serviced: "n = 1550",
    };

    let (rows, summary) = machine.run_recipe(&read_recipe("MODEL by_product"));
    assert_eq!(rows, Vec::from_iter((2800..3000).step_by(2)));
    assert_eq!(summary["warm_up_rows"], 1600);
}

#[test]
fn each_event_is_reported_once() {
    let vibration = "CASE WHEN n IN (7, 700) THEN 65535 WHEN n BETWEEN 900 AND 999 OR n >= 2000 THEN 4 ELSE 2 END";
    let machine = Machine { vibration, ..HEALTHY };
    assert_eq!(machine.run_recipe(&read_recipe("MODEL events")).0, [700, 900, 2000]);
    assert_eq!(machine.run_recipe(&read_recipe("MODEL unseen")).0, [2990]);

    let scored = read_recipe("MODEL normal")
        .replace("SELECT machine, ts, score, cause", "CREATE VIEW scored AS SELECT *")
        .replace("WHERE unusual", "");
    let runs = read_recipe("MATCH_RECOGNIZE").replace("FIRST(odd.ts) AS since", "FIRST(odd.n) AS n");
    assert_eq!(machine.run_recipe(&(scored + &runs)).0, [900, 2000]);
}

#[test]
fn outliers_and_missing_values_are_counted() {
    let machine = Machine { vibration: "CASE MOD(n, 100) WHEN 0 THEN 65535 WHEN 50 THEN NULL ELSE 2 END", ..HEALTHY };
    let recipe = read_recipe("MODEL normal").replace("WHERE unusual", "WHERE unusual AND cause = 'vibration'");

    let (rows, summary) = machine.run_recipe(&recipe);
    assert_eq!(rows, Vec::from_iter((500..3000).step_by(100)));
    assert_eq!(summary["outlier_rows"], 30);
    assert_eq!(summary["unlearned_rows"], 30);
}

fn read_messages(function: &str, options: &str) -> String {
    let work = tempfile::tempdir().expect("a temporary directory");
    let sql = format!(
        "{} CREATE MODEL m INPUT (amps DOUBLE) OUTPUT (score DOUBLE) WITH ('provider' = 'learn', 'algorithm' = {options});
         SELECT n FROM {function}(TABLE readings, MODEL m, DESCRIPTOR(amps)) WHERE score > 9;",
        HEALTHY.declare_readings()
    );
    EfctlRun::sql(work.path(), &sql).args(&["--registry", "registry"]).done().stderr
}

#[test]
fn mahalanobis_without_adapt_gets_a_notice() {
    assert!(read_messages("ML_LEARN", "'mahalanobis'").contains("model `m` has no 'adapt'"));
    assert!(!read_messages("ML_LEARN", "'mahalanobis', 'adapt' = 'never'").contains("has no 'adapt'"));
}

#[test]
fn unusable_settings_are_refused() {
    for (function, options, expected) in [
        ("ML_PREDICT", "'novelty'", "has no versions"),
        ("ML_LEARN", "'novelty', 'threshold' = '1'", "a number greater than 1"),
        ("ML_LEARN", "'novelty', 'federated' = 'true'", "cannot be federated"),
        ("ML_LEARN", "'control-chart', 'warm-up.rows' = '14'", "must be at least 15"),
        ("ML_LEARN", "'control-chart', 'warm-up.rows' = '2000000'", "at most 1048576 rows"),
        ("ML_LEARN", "'control-chart', 'adapt' = 'never', 'memory.rows' = '500'", "has no effect"),
    ] {
        let messages = read_messages(function, options);
        assert!(messages.contains(expected), "{options}: {messages}");
    }
}
