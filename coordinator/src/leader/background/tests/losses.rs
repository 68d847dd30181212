//! Tests of the losses that a replacement lists: all that it causes, and no others.

use super::*;

const READINGS: &str = "
CREATE TABLE readings (truck STRING, v BIGINT, ts TIMESTAMP(3), proc AS PROCTIME(), WATERMARK FOR ts AS ts)
  WITH ('connector' = 'datagen', 'tier' = 'gateway', 'site.key' = 'truck');";

/// A job that has a gateway if its SQL uses one.
async fn start_job(sql: &str) -> JobRecord {
    let request = SubmitRequest { allow_non_restored_state: true, ..text(sql.into()) };
    let (change, _) = replaced_with(request, division(&["a"])).await.expect("it plans");
    let part = change.text.and_then(|text| text.part);
    JobRecord { sql: sql.into(), plan: change.plan, part, overrides: BTreeMap::new(), ..job().await }
}

/// Replaces the job's SQL at a checkpoint in which its sources and stateful operators have state.
async fn replace(job: &JobRecord, request: SubmitRequest) -> Result<(PlanChange, SubmitResponse)> {
    let plan = Plan::decode(&job.plan)?;
    let mut manifest = Manifest { state_description: plan.state_description.clone(), ..(*checkpoint(job)).clone() };
    for (state, operator) in manifest.operators.iter_mut().zip(&plan.operators) {
        if !operator.kind.has_state() && !matches!(operator.kind, plan::OperatorKind::Source(_)) {
            state.subtasks.clear();
        }
    }

    let place = CheckpointLocation::from_state_root(&job.state_root, &job.plan)?;
    let stores = Arc::new(CheckpointStores::new(1));
    let manifest = Some(Arc::new(manifest));
    match plan_replacement(RequestId(1), stores, place, job.clone(), request, manifest, division(&["a"])).await? {
        LeaderEvent::Replanned { change, response: Some(response), .. } => Ok((*change, *response)),
        other => panic!("{other:?}"),
    }
}

async fn preview(job: &JobRecord, sql: &str) -> (PlanChange, Vec<ListedLoss>) {
    let (change, response) = replace(job, SubmitRequest { dry_run: true, ..text(sql.into()) }).await.expect(sql);
    (change, response.losses)
}

fn list_source_ids(plan: &[u8]) -> Vec<ef_proto::ids::OperatorId> {
    let operators = Plan::decode(plan).expect("it was encoded").operators.into_iter();
    let mut ids: Vec<_> =
        operators.filter(|op| matches!(op.kind, plan::OperatorKind::Source(_))).map(|op| op.id).collect();
    ids.sort();
    ids
}

#[track_caller]
fn assert_losses(losses: &[ListedLoss], expected: &[&str]) {
    let is_listed = |text: &&str| losses.iter().any(|loss| loss.text.contains(text));
    assert!(losses.len() == expected.len() && expected.iter().all(is_listed), "{losses:#?}");
}

#[tokio::test]
async fn reset_operator_at_a_site_keeps_its_stream() {
    let pattern = "SELECT truck, v FROM readings MATCH_RECOGNIZE (PARTITION BY truck ORDER BY ts MEASURES B.v AS v
                   PATTERN (A B) DEFINE A AS A.v > 0, B AS B.ts > A.ts + INTERVAL '5' MINUTE)";
    let union = format!("{pattern} UNION ALL SELECT truck, v FROM readings WHERE v > 90");
    let window = "SELECT truck, MAX(v) AS v FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '5' MINUTE))
                  GROUP BY truck, window_start, window_end";

    for (query, operator) in [(pattern, "`Match"), (&union, "`Match"), (window, "`WindowAggregate")] {
        let sql = format!(
            "{READINGS} CREATE VIEW alarms AS {query};
             CREATE TABLE near (truck STRING, v BIGINT) WITH ('connector' = 'blackhole', 'tier' = 'gateway');
             CREATE TABLE far (truck STRING, v BIGINT) WITH ('connector' = 'blackhole');
             INSERT INTO near SELECT * FROM alarms; INSERT INTO far SELECT * FROM alarms;"
        );
        let job = start_job(&sql).await;

        let (change, losses) = preview(&job, &sql.replace("'5' MINUTE", "'4' MINUTE")).await;

        assert_losses(&losses, &[operator]);
        assert_eq!(list_source_ids(&change.plan), list_source_ids(&job.plan), "{query}");
    }
}

#[tokio::test]
async fn rows_that_cannot_be_kept_need_their_own_code() {
    let sql = format!(
        "{READINGS} CREATE TABLE totals (n BIGINT) WITH ('connector' = 'blackhole');
         INSERT INTO totals SELECT COUNT(*) FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '5' MINUTE))
         GROUP BY window_start, window_end;"
    );
    let job = start_job(&sql).await;
    // Partial results of other windows cannot be merged.
    let request = text(sql.replace("'5' MINUTE", "'4' MINUTE"));

    let with_flag = SubmitRequest { allow_non_restored_state: true, ..request.clone() };
    let refusal = replace(&job, with_flag).await.expect_err("rows are lost").message;
    assert!(refusal.contains("the rows that wait in tier gateway for `totals` are deleted"), "{refusal}");
    assert!(refusal.contains("the state of `SliceWindowAggregate"), "{refusal}");

    let (_, codes) = refusal.rsplit_once("--accept-loss ").expect("a remedy");
    let accept_losses: Vec<String> = codes.split(',').map(String::from).collect();
    replace(&job, SubmitRequest { accept_losses: accept_losses.clone(), ..request }).await.expect("it is accepted");

    let other = SubmitRequest { accept_losses, ..text(sql.replace("'5' MINUTE", "'3' MINUTE")) };
    replace(&job, other).await.expect_err("the codes were given for other SQL");
}

#[tokio::test]
async fn aggregate_added_for_one_reader_of_a_site_window_loses_no_rows() {
    let build_sql = |inner: &str, outer: &str, column: &str| {
        format!(
            "{READINGS} CREATE VIEW minutes AS SELECT truck, window_start, COUNT(*) AS n, SUM(v) AS total {inner}
               FROM TABLE(TUMBLE(TABLE readings, DESCRIPTOR(ts), INTERVAL '1' MINUTE)) GROUP BY truck, window_start, window_end;
             CREATE TABLE minute_d (t TIMESTAMP(3), n BIGINT, total BIGINT {column}) WITH ('connector' = 'blackhole');
             CREATE TABLE hour_d (t TIMESTAMP(3), n BIGINT, total BIGINT) WITH ('connector' = 'blackhole');
             INSERT INTO minute_d SELECT window_start, SUM(n), SUM(total) {outer} FROM minutes GROUP BY window_start;
             INSERT INTO hour_d SELECT FLOOR(window_start TO HOUR), SUM(n), SUM(total) FROM minutes
               GROUP BY FLOOR(window_start TO HOUR);"
        )
    };
    let job = start_job(&build_sql("", "", "")).await;

    let (change, losses) = preview(&job, &build_sql(", MIN(v) AS low", ", MIN(low)", ", low BIGINT")).await;

    assert!(losses.iter().all(|loss| loss.is_operator_state && !loss.text.contains("hour_d")), "{losses:#?}");
    assert!(losses.iter().any(|loss| loss.text.starts_with("`MIN(v)` is new")), "{losses:#?}");
    assert_eq!(list_source_ids(&change.plan), list_source_ids(&job.plan));
}

#[tokio::test]
async fn results_that_would_mix_two_revisions_are_listed() {
    let build_sql = |query: &str| {
        format!(
            "CREATE TABLE a (k BIGINT, v BIGINT) WITH ('connector' = 'datagen');
             CREATE TABLE b (k BIGINT, w BIGINT) WITH ('connector' = 'datagen');
             CREATE TABLE o (k BIGINT, x DOUBLE) WITH ('connector' = 'blackhole'); INSERT INTO o {query};"
        )
    };
    let sums = "SELECT k, SUM(v) + COUNT(*) FROM a GROUP BY k";
    let cases: [(&str, &str, &[&str]); 6] = [
        (sums, "SELECT k, SUM(v) + COUNT(*) FROM a WHERE v > 0 GROUP BY k", &[]),
        ("SELECT k, SUM(v) FROM a GROUP BY k", "SELECT k, SUM(v) / COUNT(*) FROM a GROUP BY k", &["`COUNT(*)` is new"]),
        (sums, "SELECT k, SUM(v) FROM a GROUP BY k", &["the values of `COUNT(*)`"]),
        (sums, "SELECT k, SUM(v * 1.0) + COUNT(*) FROM a GROUP BY k", &["the values of `SUM(v)`", "is new in"]),
        (sums, &format!("{sums} HAVING SUM(v) > 3"), &["neither rewritten nor removed"]),
        ("SELECT k, v FROM a", "SELECT a.k, w FROM a JOIN b ON a.k = b.k", &["finds no matches among the rows"]),
    ];

    for (old, new, expected) in cases {
        let job = start_job(&build_sql(old)).await;
        let (_, losses) = preview(&job, &build_sql(new)).await;

        let is_listed = |text: &&str| losses.iter().any(|loss| loss.text.contains(text));
        assert!(expected.iter().all(is_listed) && losses.is_empty() == expected.is_empty(), "{new}: {losses:#?}");
        assert_eq!(replace(&job, text(build_sql(new))).await.is_ok(), expected.is_empty(), "{new}");
    }
}

#[tokio::test]
async fn lookup_runs_at_sites_only_if_its_table_names_their_tier() {
    let build_request = |settings: &str, options: &str| {
        let sql = format!(
            "{settings} {READINGS}
             CREATE TABLE orders (truck STRING, item STRING, PRIMARY KEY (truck) NOT ENFORCED)
               WITH ('connector' = 'http', 'url' = 'http://127.0.0.1:1/{{truck}}', 'format' = 'json' {options});
             CREATE TABLE o (item STRING) WITH ('connector' = 'blackhole', 'tier' = 'cloud');
             INSERT INTO o SELECT item FROM readings AS r JOIN orders FOR SYSTEM_TIME AS OF r.proc AS d ON r.truck = d.truck;"
        );
        SubmitRequest { allow_non_restored_state: true, ..text(sql) }
    };

    let error = replaced_with(build_request("", ""), division(&["a"])).await.expect_err("its place is not obvious");
    assert!(error.message.contains("lookup table `orders` has no 'tier'"), "{error}");

    for (settings, options, is_in_cloud) in
        [("", ", 'tier' = 'cloud'", true), ("", ", 'tier' = 'gateway'", false), ("SET 'tier' = 'gateway';", "", false)]
    {
        let (change, _) = replaced_with(build_request(settings, options), division(&["a"])).await.expect(options);
        let operators = Plan::decode(&change.plan).expect("it was encoded").operators;
        assert_eq!(operators.iter().any(|op| matches!(op.kind, plan::OperatorKind::LookupJoin(_))), is_in_cloud);
    }
}
