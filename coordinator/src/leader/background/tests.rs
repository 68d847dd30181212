//! Tests of replacing a job's SQL: what the job keeps, and what is rejected before anything stops.

mod editions;
mod losses;
mod state_at_sites;

use super::plan_input::PlanInput;
use super::*;
use crate::leader::core::{LeaderEvent, RequestId};
use crate::leader::stores::{CheckpointLocation, CheckpointStores};
use crate::leader::{LeaderResponse, PlannerBackend};
use crate::meta::{ClusterMetadata, DescendantSite, JobRecord, MetaCommand, PlanChange, SiteRecord, SubmittedJob};
use crate::planner::{self, JobPartSpec, PlanOptions, PlannerEdition};
use ef_proto::checkpoint::{Manifest, OperatorState, StateSummary, SubtaskState};
use ef_proto::error::ErrorCode;
use ef_proto::ids::{Epoch, Incarnation, JobId};
use ef_proto::placement::Tier;
use ef_proto::plan::{self, Plan};
use ef_proto::wire::generated::control::{self, *};
use std::collections::BTreeMap;
use std::sync::Arc;

const SQL: &str = "
CREATE TABLE a (k BIGINT, v BIGINT) WITH ('connector' = 'datagen');
CREATE TABLE counts (k BIGINT, n BIGINT) WITH ('connector' = 'blackhole');
INSERT INTO counts SELECT k, COUNT(*) FROM a GROUP BY k;
";

/// Returns a test job with parallelism 2, overridden to 3 for its COUNT operator.
async fn job() -> JobRecord {
    let plan = async |overrides| {
        let options = PlanOptions { name: "pumps".into(), parallelism: Some(2), overrides, ..PlanOptions::default() };
        let text = PlanInput { sql: SQL.into(), ..PlanInput::default() };
        text.plan(options).await.expect("it plans").plan
    };
    let plain = plan(BTreeMap::new()).await;
    let counts = plain.operators.iter().find(|op| op.name.starts_with("GroupAggregate")).expect("it counts").id;
    let overrides = BTreeMap::from([(counts, 3)]);
    let mut meta = ClusterMetadata::default();
    meta.apply(MetaCommand::Submit(Box::new(SubmittedJob {
        job: JobId("pumps-1".into()),
        at_ms: 1,
        name: "pumps".into(),
        sql: SQL.into(),
        vars: BTreeMap::new(),
        models: BTreeMap::new(),
        parallelism: Some(2),
        plan: plan(overrides.clone()).await.encode(),
        state: "/state".into(),
        restore: None,
        part: None,
        owned: None,
    })));
    JobRecord { overrides, ..meta.jobs.into_values().next().expect("submitted") }
}

/// A checkpoint in which every operator has state.
fn checkpoint(job: &JobRecord) -> Arc<Manifest> {
    let plan = Plan::decode(&job.plan).expect("it was encoded");
    let state = |op: &plan::PlanOperator| OperatorState {
        id: op.id,
        name: op.name.clone(),
        parallelism: op.parallelism,
        subtasks: vec![SubtaskState { blob: vec![1], ..SubtaskState::default() }],
    };
    Arc::new(Manifest {
        job: job.id.clone(),
        incarnation: Incarnation(1),
        epoch: Epoch(7),
        triggered_at_ms: 0,
        terminal: false,
        max_parallelism: plan.max_parallelism,
        operators: plan.operators.iter().map(state).collect(),
        models: Default::default(),
        state_description: String::new(),
        losses: None,
    })
}

async fn replaced(request: SubmitRequest) -> Result<(PlanChange, SubmitResponse)> {
    replaced_with(request, None).await
}

async fn replaced_with(
    request: SubmitRequest,
    division: Option<TierSplitContext>,
) -> Result<(PlanChange, SubmitResponse)> {
    replaced_in(job().await, request, division).await
}

async fn replaced_in(
    job: JobRecord,
    request: SubmitRequest,
    division: Option<TierSplitContext>,
) -> Result<(PlanChange, SubmitResponse)> {
    let place = CheckpointLocation::from_state_root(&job.state_root, &job.plan)?;
    let manifest = Some(checkpoint(&job));
    match plan_replacement(RequestId(1), Arc::new(CheckpointStores::new(1)), place, job, request, manifest, division)
        .await?
    {
        LeaderEvent::Replanned { change, response: Some(response), .. } => Ok((*change, *response)),
        other => panic!("{other:?}"),
    }
}

fn text(sql: String) -> SubmitRequest {
    SubmitRequest { sql, ..SubmitRequest::default() }
}

fn widths(change: &PlanChange) -> Vec<u32> {
    Plan::decode(&change.plan).expect("it was encoded").operators.iter().map(|op| op.parallelism).collect()
}

#[tokio::test]
async fn job_keeps_its_name_and_its_parallelism_unless_another_is_given() {
    let renamed = format!("SET 'pipeline.name' = 'other'; SET 'parallelism.default' = '5'; {SQL}");
    let (change, response) = replaced(text(renamed.clone())).await.expect("it fits");
    assert_eq!((response.name.as_str(), change.parallelism, widths(&change)), ("pumps", Some(2), vec![2, 3, 3]));
    assert_eq!(Plan::decode(&change.plan).expect("it was encoded").name, "pumps");
    assert!(response.mapping.iter().all(|operator| !operator.starts_empty && operator.new_parallelism > 0));
    let (change, _) = replaced(SubmitRequest { parallelism: Some(4), ..text(renamed) }).await.expect("it fits");
    assert_eq!((widths(&change), change.overrides.len()), (vec![4, 4, 4], 0));
}

#[tokio::test]
async fn immutable_settings_are_refused_with_their_current_value() {
    let refused = [
        (format!("SET 'pipeline.max-parallelism' = '64'; {SQL}"), "SET 'pipeline.max-parallelism' = '128'"),
        (format!("SET 'execution.checkpointing.dir' = '/elsewhere'; {SQL}"), "keeps its checkpoints in `/state`"),
        (SQL.replace("COUNT(*)", "SUM(v)"), "the state of `GroupAggregate(by k)`"),
        (SQL.replace("SELECT k", "SELECT nothing"), "nothing"),
    ];
    for (sql, expected) in refused {
        let error = replaced(text(sql)).await.expect_err(expected);
        assert!(error.code == ErrorCode::Invalid && error.message.contains(expected), "{error}");
    }
    replaced(text(format!("SET 'execution.checkpointing.dir' = '/state'; {SQL}"))).await.expect("where they are");
}

#[tokio::test]
async fn dropped_state_and_empty_operators_are_shown() {
    let request = SubmitRequest { allow_non_restored_state: true, ..text(SQL.replace("COUNT(*)", "SUM(v)")) };
    let (change, response) = replaced(request).await.expect("it may go");
    assert!(change.text.expect("another one").lets_state_go);
    let of = |is: fn(&StateMapping) -> bool| response.mapping.iter().filter(|operator| is(operator)).count();
    assert_eq!((of(|operator| operator.starts_empty), of(|operator| operator.new_parallelism == 0)), (1, 1));
}

/// Test SQL that reads at the edge sites of two factories (plants a and b) and counts the rows in the cloud.
const DIVIDED: &str = "
CREATE TABLE a (k BIGINT, v BIGINT) WITH ('connector' = 'datagen', 'tier' = 'gateway', 'site.selector' = 'plant=a');
CREATE TABLE b (k BIGINT, v BIGINT) WITH ('connector' = 'datagen', 'tier' = 'gateway', 'site.selector' = 'plant=b');
CREATE TABLE counts (k BIGINT, n BIGINT) WITH ('connector' = 'blackhole');
INSERT INTO counts SELECT k, COUNT(*) FROM (SELECT k FROM a WHERE v > 3 UNION ALL SELECT k FROM b) GROUP BY k;
";

/// Describes a test deployment for the planner: a cloud, and one gateway site for each of the given factories (`plants`).
fn division(plants: &[&str]) -> Option<TierSplitContext> {
    let site = |plant: &&str| SiteRecord {
        tier: Tier::Gateway,
        labels: [("plant".to_string(), plant.to_string())].into(),
        fixed_labels: Default::default(),
        former_jobs: Default::default(),
        version: "1".into(),
        first_seen_ms: 0,
        seen_ms: 0,
        boot: 1,
        before: 0,
        below: Default::default(),
        deleted: Default::default(),
        jobs: Vec::new(),
        free_bytes: 0,
        sites: Default::default(),
    };
    let sites = (1..).zip(plants).map(|(number, plant)| (format!("{plant}/{number}"), site(plant))).collect();
    let (tiers, labels) = (vec![Tier::Gateway, Tier::Cloud], BTreeMap::new());
    let cut = JobPartSpec {
        job: "pumps-1".into(),
        tiers,
        here: Tier::Cloud,
        site: String::new(),
        labels,
        slices: true,
        continued: BTreeMap::new(),
        columns: BTreeMap::new(),
    };
    Some(TierSplitContext { cut, sites, predecessor: None, planner: PlannerBackend::Here })
}

#[tokio::test]
async fn plan_of_each_location_is_shown_lowest_tier_first() {
    let explained = async |sql: &str, format: &str| {
        let request = ExplainRequest { sql: sql.into(), format: format.into(), ..ExplainRequest::default() };
        match explain(request, division(&["a", "a", "b", "c"])).await {
            Ok(LeaderResponse::Explain(answer)) => answer.text,
            other => panic!("{other:?}"),
        }
    };
    let text = explained(DIVIDED, "").await;
    let headings: Vec<&str> = text.lines().filter(|line| line.starts_with("-- ")).collect();
    assert_eq!(headings, ["-- gateway: a/1, a/2", "-- gateway: b/3", "-- cloud: here"], "{text}");
    let (below, here) = text.split_once("-- cloud").expect("a heading");
    assert!(!below.contains("GroupAggregate") && here.contains("GroupAggregate"), "{text}");
    let request = ExplainRequest { sql: DIVIDED.into(), ..ExplainRequest::default() };
    let Ok(LeaderResponse::Explain(few)) = explain(request, division(&["a"])).await else { panic!() };
    assert!(few.text.starts_with("-- tier gateway, sites plant=b\n"), "it is yet to come: {}", few.text);
    let json: serde_json::Value = serde_json::from_str(&explained(DIVIDED, "json").await).expect("JSON");
    assert_eq!((json[0]["place"].as_str(), json.as_array().map(Vec::len)), (Some("gateway: a/1, a/2"), Some(3)));
    assert_eq!(explained(DIVIDED, "dot").await.matches("digraph").count(), 3);
    // For a job with no operators at edge sites, EXPLAIN shows one plan rather than one per location.
    let Ok(LeaderResponse::Explain(alone)) =
        explain(ExplainRequest { sql: SQL.into(), ..Default::default() }, None).await
    else {
        panic!()
    };
    assert_eq!(explained(SQL, "").await, alone.text);
}

#[tokio::test]
async fn tier_split_is_stored_with_the_revision() {
    let request = |sql: &str| SubmitRequest { allow_non_restored_state: true, ..text(sql.into()) };
    let (change, response) = replaced_with(request(DIVIDED), division(&["a"])).await.expect("it fits");
    let part = change.text.and_then(|text| text.part).expect("it is divided");
    assert_eq!((part.job.0.as_str(), part.tiers), ("pumps-1", vec![Tier::Gateway, Tier::Cloud]));
    let places: Vec<String> = part.places.iter().map(|place| place.to_string()).collect();
    assert_eq!(places, ["tier gateway, sites plant=a", "tier gateway, sites plant=b"]);
    let waits = "no site is in tier gateway, sites plant=b yet; the job's part for that location waits until such a site connects";
    assert!(response.notices.iter().any(|notice| notice == waits), "{:?}", response.notices);
    let (change, _) = replaced_with(request(SQL), division(&["a"])).await.expect("it fits");
    assert_eq!(change.text.and_then(|text| text.part), None, "all of it runs here");
    // An edge site uses the split of the job across tiers that its parent coordinator sent, and does not compute its own.
    let mut given = division(&[]).expect("one");
    (given.cut.here, given.cut.site) = (Tier::Gateway, "a/1".into());
    let (change, _) = replaced_with(request(SQL), Some(given)).await.expect("it fits");
    assert_eq!(change.text.and_then(|text| text.part).expect("from above").tiers, [Tier::Gateway, Tier::Cloud]);
    assert_eq!(Plan::decode(&change.plan).expect("it was encoded").operators, []);
}

#[tokio::test]
async fn site_refuses_sql_that_another_version_splits_differently() {
    let request = |sql: &str| SubmitRequest { allow_non_restored_state: true, ..text(sql.into()) };
    let (change, _) = replaced_with(request(DIVIDED), division(&["a"])).await.expect("it fits");
    let part = change.text.and_then(|text| text.part).expect("it is divided");
    assert!(part.bridges > 0 && part.version == planner::VERSION);
    let tiers = vec!["gateway".into(), "cloud".into()];
    let given = |bridges| {
        let part = control::Part {
            job: "pumps-1".into(),
            tiers: tiers.clone(),
            slices: true,
            bridges,
            version: "9.8.7".into(),
            continued: BTreeMap::new(),
            columns: BTreeMap::new(),
        };
        SubmitRequest { part: Some(part), ..request(DIVIDED) }
    };
    let mut site = division(&[]).expect("one");
    (site.cut.here, site.cut.site) = (Tier::Gateway, "a/1".into());
    for bridges in [0, part.bridges] {
        let (change, _) = replaced_with(given(bridges), Some(site.clone())).await.expect("the same streams");
        let kept = change.text.and_then(|text| text.part).expect("from above");
        assert_eq!((kept.bridges, kept.version.as_str()), (bridges, "9.8.7"), "as it was given");
    }
    let error = replaced_with(given(part.bridges + 1), Some(site)).await.expect_err("other streams");
    assert!(error.code == ErrorCode::Invalid && error.message.contains("9.8.7"), "{error}");
    assert!(error.message.contains(planner::VERSION), "{error}");
}

#[tokio::test]
async fn added_table_gets_buffered_site_rows_and_no_table_loses_them() {
    let tables =
        ["o", "p", "q"].map(|name| format!("CREATE TABLE {name} (k BIGINT) WITH ('connector' = 'blackhole');"));
    let read = "CREATE TABLE a (k BIGINT, v INT) WITH ('connector' = 'datagen', 'tier' = 'gateway');".to_string();
    let text_of = |inserts: &[(&str, u32)]| {
        let insert = |(table, v): &(&str, u32)| format!("INSERT INTO {table} SELECT k FROM a WHERE v > {v};");
        read.clone() + &tables.concat() + &inserts.iter().map(insert).collect::<String>()
    };
    let steps: [(&[(&str, u32)], Option<&str>); 7] = [
        (&[("o", 1), ("p", 1)], None),
        (&[("o", 2), ("p", 2), ("q", 2)], None),
        (&[("o", 2), ("p", 2), ("q", 3)], Some("`o`, `p`, `q`")),
        (&[("o", 2), ("p", 2)], Some("`Sink(q)`")),
        (&[("o", 2), ("p", 3), ("q", 3)], Some("`o`, `p`, `q`")),
        // Test case: with the new SQL, one stream from the site to its parent carries the rows of tables `o`, `p` and
        // `q`, under the id of the old stream that carried only `o`.
        (&[("o", 7), ("o", 2), ("p", 2), ("q", 2)], Some("`o`, `p`, `q`")),
        (&[("q", 4), ("p", 4), ("o", 4)], None),
    ];
    let old = text_of(&[("o", 1)]);
    let first = SubmitRequest { allow_non_restored_state: true, ..text(old.clone()) };
    let (change, _) = replaced_with(first, division(&["a"])).await.expect("it fits");
    let part = change.text.and_then(|text| text.part);
    let mut job = JobRecord { sql: old, plan: change.plan, part, overrides: BTreeMap::new(), ..job().await };
    let bridge = |job: &JobRecord| {
        let plan = Plan::decode(&job.plan).expect("it was encoded");
        plan.operators.into_iter().find(|op| op.name.starts_with("Source")).expect("rows of sites").id
    };
    let begun = bridge(&job);
    for (inserts, refused) in steps {
        let sql = text_of(inserts);
        let mut division = division(&["a"]).expect("one");
        division.cut.continued = job.part.clone().expect("it is divided").continued;
        let result = replaced_in(job.clone(), text(sql.clone()), Some(division)).await;
        let Some(expected) = refused else {
            let (change, _) = result.expect("it fits");
            (job.sql, job.plan, job.part) = (sql, change.plan, change.text.and_then(|text| text.part));
            assert_eq!(bridge(&job), begun, "{inserts:?}");
            continue;
        };
        let error = result.expect_err("rows would be lost");
        assert!(error.message.contains(expected), "{inserts:?}: {error}");
    }
}

#[tokio::test]
async fn not_null_column_missing_from_buffered_rows_is_refused_by_name() {
    let sql = |columns: &str, select: &str| {
        format!(
            "CREATE TABLE a (k BIGINT, v INT) WITH ('connector' = 'datagen', 'tier' = 'gateway');
             CREATE TABLE o ({columns}) WITH ('connector' = 'blackhole');
             INSERT INTO o SELECT {select} FROM a WHERE v > 3;"
        )
    };
    let replaced = async |old: String, new: String| {
        let division = division(&["a"]);
        let (change, _) =
            replaced_with(SubmitRequest { allow_non_restored_state: true, ..text(old.clone()) }, division.clone())
                .await?;
        let (plan, part) = (change.plan, change.text.and_then(|text| text.part));
        let job = JobRecord { sql: old, plan, part, overrides: BTreeMap::new(), ..job().await };
        replaced_in(job, text(new), division).await.map(drop)
    };
    let old = || sql("k BIGINT, f INT NOT NULL", "k, v * 2");
    for (columns, select) in [
        ("k BIGINT, f INT NOT NULL", "k, v * 3"),
        ("k BIGINT, f DOUBLE NOT NULL", "k, v / 2.0"),
        ("k BIGINT, f INT NOT NULL, g INT", "k, v * 2, v * 5"),
        // Test case: the new NOT NULL column has a value in rows of the old SQL, which sent the same column under another name.
        ("k BIGINT, f INT NOT NULL, g BIGINT NOT NULL", "k, v * 2, k"),
    ] {
        replaced(old(), sql(columns, select)).await.expect(columns);
    }
    let new = sql("k BIGINT, f INT NOT NULL, g INT NOT NULL", "k, v * 2, v * 5");
    let error = replaced(old(), new.clone()).await.expect_err("rows of the old text have no g");
    assert!(error.message.contains("`o.g` is NOT NULL") && error.message.contains("'DROP'"), "{error}");
    let drops = format!("SET 'table.exec.sink.not-null-enforcer' = 'DROP'; {new}");
    replaced(old(), drops).await.expect("they are left out");
}

#[tokio::test]
async fn sites_without_a_label_that_a_table_needs_are_named() {
    let sql = DIVIDED.replace("'connector' = 'datagen'", "'connector' = 'datagen', 'rows-per-second' = '${site:rate}'");
    let text = PlanInput { sql, ..PlanInput::default() };
    let mut division = division(&["a", "b"]);
    let sites = &mut division.as_mut().expect("one").sites;
    sites.values_mut().next().expect("the first").labels.insert("rate".into(), "1".into());
    let mut lacking: Vec<String> = sites.keys().skip(1).cloned().collect();
    // The check for a label that the SQL requires also covers edge sites that are connected through another site.
    let below = DescendantSite { tier: Tier::Gateway, labels: [("plant".to_string(), "b".to_string())].into() };
    let north = SiteRecord { tier: Tier::Regional, sites: [("north/1".into(), below)].into(), ..sites["b/2"].clone() };
    sites.insert("north".into(), north);
    lacking.push("north/1".into());
    let mut planned = text.plan(PlanOptions::default()).await.expect("it plans");
    planned.tiers = vec![Tier::Gateway, Tier::Cloud];
    let part = tier_split::build_tier_split(&text, division.as_ref(), None, &mut planned)
        .await
        .expect("it plans")
        .expect("divided");
    assert_eq!(
        part.labels.into_iter().map(|(label, places)| (label, places.len())).collect::<Vec<_>>(),
        [("rate".to_string(), 2)]
    );
    let named = "no label `rate`, which option 'rows-per-second' of table `";
    let notices: Vec<&String> = planned.notices.iter().filter(|notice| notice.contains(named)).collect();
    assert!(
        !notices.is_empty() && notices.iter().all(|notice| notice.starts_with(&lacking.join(", "))),
        "{:?}",
        planned.notices
    );
}

#[tokio::test]
async fn compatible_state_carries_over_to_a_new_revision() {
    let more = |select: &str| {
        SQL.replace("n BIGINT", "n BIGINT, m BIGINT")
            .replace("COUNT(*)", select)
            .replace("FROM a", "FROM a WHERE v > 1")
    };
    let text = |sql| SubmitRequest { allow_non_restored_state: true, ..text(sql) };
    let first = text(more("COUNT(*), SUM(v)"));
    let (change, response) = replaced(first.clone()).await.expect("it fits");
    assert!(response.mapping.iter().all(|operator| !operator.starts_empty && operator.new_parallelism > 0));
    let heirs = |change: &PlanChange| Plan::decode(&change.plan).expect("it was encoded").heirs;
    let [heir] = &heirs(&change)[..] else { panic!("one operator counts") };
    assert_eq!((heir.kept.len(), heir.fresh.len(), heir.refiltered), (1, 1, true));
    // The job's SQL is replaced twice without a checkpoint in between, so the stored state is still that of the original SQL.
    let old = job().await;
    let on_trial = JobRecord { sql: first.sql, plan: change.plan, overrides: BTreeMap::new(), ..old.clone() };
    let place = CheckpointLocation::from_state_root(&old.state_root, &old.plan).expect("a directory");
    let (request, manifest) = (text(more("MAX(v), COUNT(*)")), Some(checkpoint(&old)));
    let next =
        plan_replacement(RequestId(1), Arc::new(CheckpointStores::new(1)), place, on_trial, request, manifest, None)
            .await;
    let Ok(LeaderEvent::Replanned { change, .. }) = next else { panic!("{next:?}") };
    let of_first: Vec<_> = heirs(&change).into_iter().filter(|next| next.old == heir.old).collect();
    assert_eq!(of_first.iter().map(|heir| heir.from.clone()).collect::<Vec<_>>(), [[0, 1]], "COUNT(*) alone goes on");
}

#[tokio::test]
async fn new_count_of_updated_rows_is_refused_unless_its_input_is_reset() {
    let nested = "SELECT n AS k, COUNT(*) FROM (SELECT k, COUNT(*) AS n FROM a GROUP BY k) GROUP BY n";
    let nested = text(SQL.replace("SELECT k, COUNT(*) FROM a GROUP BY k", nested));
    let error = replaced(nested.clone()).await.expect_err("rows would be taken back that were never counted");
    assert!(error.message.contains("`GroupAggregate(by n)` is new, and `GroupAggregate(by k)` would"), "{error}");
    assert!(error.message.contains("the state of `GroupAggregate(by k)`"), "{error}");
    let request = SubmitRequest { allow_non_restored_state: true, ..nested };
    let (_, response) = replaced(request).await.expect("both begin anew");
    let count = |is: &dyn Fn(&control::StateMapping) -> bool| {
        response.mapping.iter().filter(|one| one.name.starts_with("GroupAggregate") && is(one)).count()
    };
    assert_eq!((count(&|one| one.starts_empty), count(&|one| one.new_parallelism == 0)), (2, 1), "{response:?}");
    assert!(response.notices.is_empty(), "{:?}", response.notices);
}

#[tokio::test]
async fn new_count_of_an_updating_table_gets_a_notice_of_missing_rows() {
    let sql = |select: &str| {
        SQL.replace("'datagen'", "'filesystem', 'path' = 'a', 'format' = 'debezium-json'")
            .replace("SELECT k, COUNT(*) FROM a GROUP BY k", select)
    };
    let copy = sql("SELECT k, v FROM a");
    let source = PlanInput { sql: copy.clone(), ..PlanInput::default() };
    let plan =
        source.plan(PlanOptions { name: "pumps".into(), ..PlanOptions::default() }).await.expect("it plans").plan;
    let job = JobRecord { sql: copy, plan: plan.encode(), overrides: BTreeMap::new(), ..job().await };
    let counts = text(sql("SELECT k, COUNT(*) FROM a GROUP BY k"));
    let error = replaced_in(job.clone(), counts.clone(), None).await.expect_err("it would count what is taken back");
    assert!(error.message.contains("`GroupAggregate(by k)` is new, and `Source(a)` would retract"), "{error}");
    let request = SubmitRequest { allow_non_restored_state: true, ..counts };
    let (_, response) = replaced_in(job, request, None).await.expect("it is allowed");
    let [notice] = &response.notices[..] else { panic!("{:?}", response.notices) };
    assert!(
        notice.starts_with("table `a` resumes from its position: `GroupAggregate(by k)` lacks the rows before"),
        "{notice}"
    );
}

#[tokio::test]
async fn slices_buffered_at_sites_reach_the_windows_of_later_revisions() {
    let sql = |select: &str| {
        format!(
            "CREATE TABLE a (k BIGINT, v BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
               WITH ('connector' = 'datagen', 'tier' = 'gateway');
             CREATE TABLE o (k BIGINT, x BIGINT, y BIGINT) WITH ('connector' = 'blackhole');
             INSERT INTO o SELECT k, {select} FROM TABLE(TUMBLE(TABLE a, DESCRIPTOR(ts), INTERVAL '1' MINUTE))
             GROUP BY k, window_start, window_end;"
        )
    };
    let old = sql("COUNT(*), SUM(v)");
    let first = SubmitRequest { allow_non_restored_state: true, ..text(old.clone()) };
    let (change, _) = replaced_with(first, division(&["a"])).await.expect("it fits");
    let part = change.text.and_then(|text| text.part);
    let mut job = JobRecord { sql: old, plan: change.plan, part, overrides: BTreeMap::new(), ..job().await };
    let arrives = |job: &JobRecord| {
        let plan = Plan::decode(&job.plan).expect("it was encoded");
        let source = |op: plan::PlanOperator| match op.kind {
            plan::OperatorKind::Source(source) => Some((op.id, source.physical)),
            _ => None,
        };
        plan.operators.into_iter().find_map(source).expect("rows of sites")
    };
    let (begun, sent) = arrives(&job);
    // The indexes refer to the columns of the partial window aggregates that the original SQL sends: key, COUNT, SUM,
    // end of the window slice, row count.
    let steps: [(&str, &[Option<usize>]); 3] = [
        ("COUNT(*), SUM(v) + MAX(v)", &[Some(0), Some(1), Some(2), None, Some(3), Some(4)]),
        ("SUM(v), MAX(v)", &[Some(0), Some(2), None, Some(3), Some(4)]),
        // Test case: an aggregate that earlier SQL has restarted from scratch does not get the original SQL's counts back.
        ("SUM(v), COUNT(*)", &[Some(0), Some(2), None, Some(3), Some(4)]),
    ];
    for (select, found) in steps {
        let mut division = division(&["a"]).expect("one");
        let part = job.part.clone().expect("it is divided");
        (division.cut.continued, division.cut.columns) = (part.continued, part.columns);
        // Allow dropping state, because this test's checkpoints give state even to Calc (filter and projection) operators.
        let request = SubmitRequest { allow_non_restored_state: true, ..text(sql(select)) };
        let (change, _) = replaced_in(job.clone(), request, Some(division)).await.expect(select);
        (job.sql, job.plan, job.part) = (sql(select), change.plan, change.text.and_then(|text| text.part));
        let (id, columns) = arrives(&job);
        let stands_for = |column: &ef_proto::schema::Field| ef_proto::connector::sent_as(column, &sent);
        assert_eq!(
            (id, columns.fields.iter().map(stands_for).collect::<Vec<_>>()),
            (begun, found.to_vec()),
            "{select}"
        );
    }
}
