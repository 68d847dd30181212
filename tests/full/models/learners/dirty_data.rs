//! Every learner that publishes versions, central and federated, is about as good on dirty data as on clean data. The dirty data
//! has error codes, a constant column, a rare category, and a site in other units.

mod rows;

use super::{number, workspace};
use ef_tests::EfctlRun;
use ef_tests::fleet::ServeProcess;
use ef_tests::seed::seed;
use ef_tests::table::{json, objects};
use ef_tests::wait::{self, PATIENCE};
use rows::{COLUMNS, OUTLYING_SITE, RowKind, USUAL_SITES, generate_rows};
use std::path::Path;

const SITE_ROWS: usize = 1000;

/// The label that a kind of learner takes, its output, and an aggregate that measures it.
struct Task {
    label: &'static str,
    output: &'static str,
    quality: &'static str,
}

const FAILURE: Task =
    Task { label: "DESCRIPTOR(failed),", output: "INT", quality: "ML_F1(failed, o) FILTER (WHERE broken = 0)" };
const GRADE: Task =
    Task { label: "DESCRIPTOR(grade),", output: "INT", quality: "ML_ACCURACY(grade, o) FILTER (WHERE broken = 0)" };
const POWER: Task =
    Task { label: "DESCRIPTOR(power),", output: "DOUBLE", quality: "2.4 / ML_MAE(power, o) FILTER (WHERE broken = 0)" };
const CLUSTER: Task =
    Task { label: "", output: "INT", quality: "ABS(2 * ML_ACCURACY(speed, o) FILTER (WHERE broken = 0) - 1)" };
const FAULT: Task = Task { label: "", output: "BOOLEAN", quality: "2 * ML_ROC_AUC(broken, IF(o, 1e0, 0e0)) - 1" };
const SCALE: Task = Task {
    label: "",
    output: "ARRAY<DOUBLE>",
    quality: "1 - AVG(ABS(o[1] - (heat - 70) / 4)) FILTER (WHERE broken = 0)",
};

/// The first `FEDERATED` of them can be federated.
const LEARNERS: [(&str, Task); 12] = [
    ("'logistic-regression'", FAILURE),
    ("'linear-regression'", POWER),
    ("'naive-bayes'", FAILURE),
    ("'boosted-trees', 'budget' = '0.3'", FAILURE),
    ("'mahalanobis'", FAULT),
    ("'standard-scaler'", SCALE),
    ("'softmax-regression', 'classes' = '0, 1, 2'", GRADE),
    ("'boosted-trees', 'budget' = '0.3', 'classes' = '0, 1, 2'", GRADE),
    ("'boosted-trees', 'budget' = '0.3', 'task' = 'regression'", POWER),
    ("'auto'", FAILURE),
    ("'k-means', 'clusters' = '2'", CLUSTER),
    ("'isolation-forest'", FAULT),
];
const FEDERATED: usize = 6;

/// A learner with the clean or the dirty table.
#[derive(Clone, Copy)]
struct Model {
    learner: usize,
    table: &'static str,
}

impl Model {
    fn list(learners: usize) -> impl Iterator<Item = Model> {
        (0..learners).flat_map(|learner| ["clean", "dirty"].map(|table| Model { learner, table }))
    }

    fn name(self) -> String {
        format!("{}{}", self.table, self.learner)
    }

    fn inputs(self) -> &'static str {
        if self.table == "dirty" { "heat, rpm, flow, rated, kind" } else { "heat, rpm, flow, kind" }
    }

    fn declare(self, options: &str) -> String {
        let (algorithm, task) = &LEARNERS[self.learner];
        format!(
            "CREATE MODEL {} INPUT ({} STRING) OUTPUT (o {})
             WITH ('provider' = 'learn', 'algorithm' = {algorithm}, 'categories.kind' = 'small, large{}' {options});",
            self.name(),
            self.inputs().replace(',', " DOUBLE,"),
            task.output,
            if self.table == "dirty" { ", rare" } else { "" }
        )
    }

    fn write_training(self, settings: &str, sink_options: &str) -> String {
        format!(
            "CREATE TABLE of_{0} WITH ('connector' = 'blackhole' {sink_options}) AS
             SELECT o FROM ML_LEARN(TABLE {1}, MODEL {0}, {2} DESCRIPTOR({3}) {settings});",
            self.name(),
            self.table,
            LEARNERS[self.learner].1.label,
            self.inputs()
        )
    }

    /// The quality of the champion on new rows. The best possible is about 1.
    fn measure_quality(self, work: &Path, registry: &str) -> f64 {
        let sql = format!(
            "{} {} SELECT {} AS quality FROM ML_PREDICT(TABLE evaluation, MODEL {}, DESCRIPTOR({}));",
            declare_table("evaluation", ""),
            self.declare(""),
            LEARNERS[self.learner].1.quality,
            self.name(),
            self.inputs()
        );
        let run = EfctlRun::sql(work, &sql).args(&["-p", "1", "--registry", registry]).done().success();
        number(&objects(&run.stdout).pop().expect("a row"), "quality")
    }
}

fn declare_table(name: &str, options: &str) -> String {
    format!(
        "CREATE TABLE {name} ({COLUMNS}) WITH ('connector' = 'filesystem', 'path' = '{name}', 'format' = 'csv' {options});"
    )
}

fn write_table(directory: &Path, table: &str, lines: &[String]) {
    std::fs::create_dir_all(directory.join(table)).expect("writable");
    std::fs::write(directory.join(table).join("rows.csv"), lines.concat()).expect("writable");
}

fn assert_similar_quality(work: &Path, registry: &str, learners: usize) {
    write_table(work, "evaluation", &generate_rows(seed(), "new", RowKind::Evaluation, 2000));

    for (learner, (algorithm, _)) in LEARNERS[..learners].iter().enumerate() {
        let [clean, dirty] = ["clean", "dirty"].map(|table| Model { learner, table }.measure_quality(work, registry));
        println!("{algorithm}: {clean:.3} on clean rows, {dirty:.3} on dirty rows");
        assert!(clean > 0.5 && dirty >= 0.9 * clean, "{algorithm}, seed {}", seed());
    }
}

/// The rows of these sites, which arrive in turn, 50 at a time.
fn interleave_rows(sites: &[&str], kind: RowKind) -> Vec<String> {
    let rows = Vec::from_iter(sites.iter().map(|site| generate_rows(seed(), site, kind, SITE_ROWS)));
    (0..SITE_ROWS)
        .step_by(50)
        .flat_map(|first| rows.iter().flat_map(move |rows| &rows[first..first + 50]))
        .cloned()
        .collect()
}

#[test]
fn central_learners_keep_their_quality_and_name_the_outlying_site() {
    let work = workspace();
    let mut sites = USUAL_SITES.to_vec();
    write_table(work.path(), "clean", &interleave_rows(&sites, RowKind::Clean));
    sites.insert(seed() as usize % 4, OUTLYING_SITE);
    write_table(work.path(), "dirty", &interleave_rows(&sites, RowKind::Dirty));

    let mut sql = declare_table("clean", "") + &declare_table("dirty", "");
    for model in Model::list(LEARNERS.len()) {
        sql += &(model.declare("") + &model.write_training(", MAP['site', 'plant']", ""));
    }
    let args = ["-p", "1", "--registry", "registry", "--summary-json", "summary.json"];
    let log = EfctlRun::sql(work.path(), &sql).args(&args).done().success().stderr;

    for model in Model::list(LEARNERS.len()) {
        let warning =
            format!("model `{}`: a site is held back: the values of `heat` at site `{OUTLYING_SITE}`", model.name());
        assert_eq!(log.contains(&warning), model.table == "dirty", "{warning}: {log}");
    }
    assert!(json(&work.path().join("summary.json"))["outlier_rows"].as_u64() > Some(900 * LEARNERS.len() as u64));
    assert_similar_quality(work.path(), "registry", LEARNERS.len());
}

#[test]
fn federated_learners_keep_their_quality_and_name_the_outlying_site() {
    let work = workspace();
    let cloud = ServeProcess::start(&work.path().join("cloud"), &[]);
    let start_site = |site: &str| {
        let directory = work.path().join(site);
        let clean_rows = if site == OUTLYING_SITE { 0 } else { SITE_ROWS };
        write_table(&directory, "clean", &generate_rows(seed(), site, RowKind::Clean, clean_rows));
        write_table(&directory, "dirty", &generate_rows(seed(), site, RowKind::Dirty, SITE_ROWS));
        cloud.child(&directory, "gateway", site)
    };
    let sites = Vec::from_iter([OUTLYING_SITE].into_iter().chain(USUAL_SITES).map(start_site));

    let at_gateways = ", 'source.monitor-interval' = '1 s', 'tier' = 'gateway'";
    let mut sql = format!("SET 'execution.checkpointing.interval' = '500 ms'; {}", declare_table("clean", at_gateways));
    sql += &declare_table("dirty", at_gateways);
    for model in Model::list(FEDERATED) {
        sql += &model.declare(", 'federated' = 'true', 'publish.interval' = '2 s'");
        sql += &model.write_training("", ", 'tier' = 'gateway'");
    }
    cloud.ctl.submit("learners", &sql, &[]);

    for model in Model::list(FEDERATED).filter(|model| model.table == "dirty") {
        cloud.ctl.await_finding(&format!(
            "`{}`: a site is held back: the values of `heat` at site `{OUTLYING_SITE}`",
            model.name()
        ));
    }
    for model in Model::list(FEDERATED) {
        let describe = || cloud.ctl.try_json(&["describe", "model", &model.name()]);
        let count_champion_rows = || {
            let described = describe()?;
            let champion = &described["change"]["state"]["aliases"]["champion"];
            described["versions"].as_array()?.iter().find(|version| version["number"] == *champion)?["metrics"]["rows"]
                .as_f64()
        };
        let has_usual_sites =
            || count_champion_rows().is_some_and(|rows| (2.9..=3.0).contains(&(rows / SITE_ROWS as f64)));
        assert!(wait::until(PATIENCE, has_usual_sites), "{:?}", describe());
    }

    drop((sites, cloud));
    assert_similar_quality(work.path(), "cloud/data/state", FEDERATED);
}
