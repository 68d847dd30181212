//! Tests that a job keeps the edition of the planner's rules that its state was written with.

use super::*;

#[tokio::test]
async fn job_of_an_earlier_edition_keeps_its_operators() {
    let sql = SQL.replace("COUNT(*)", "COUNT(NULLIF(v, 1.5))");
    let plan = async |edition| {
        let text = PlanInput { sql: sql.clone(), edition, ..PlanInput::default() };
        text.plan(PlanOptions { name: "pumps".into(), ..PlanOptions::default() }).await.expect("it plans").plan
    };
    let counts = |plan: &Plan| plan.operators.iter().find(|op| op.name.starts_with("GroupAggregate")).map(|op| op.id);
    let (first, newest) = (plan(PlannerEdition::First).await, plan(PlannerEdition::default()).await);
    assert_ne!(counts(&first), counts(&newest));
    let job = JobRecord { sql: sql.clone(), plan: first.encode(), overrides: BTreeMap::new(), ..job().await };
    let rescale = RescaleJobRequest { parallelism: Some(4), ..RescaleJobRequest::default() };
    let change = match plan_rescale(RequestId(1), job.clone(), rescale, None).await.expect("it plans") {
        LeaderEvent::Replanned { change, .. } => change,
        other => panic!("{other:?}"),
    };
    assert_eq!(counts(&Plan::decode(&change.plan).expect("it was encoded")), counts(&first));
    let (change, _) = replaced_in(job, text(sql.clone()), None).await.expect("its state is found");
    assert_eq!(counts(&Plan::decode(&change.plan).expect("it was encoded")), counts(&first));
}

/// The newest edition has a place for all state of the old job, but also a second join, for the guard.
#[tokio::test]
async fn job_whose_join_feeds_a_guard_and_a_sink_keeps_its_edition() {
    let sql = "
        CREATE TABLE t (k BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'datagen');
        CREATE TABLE guards (version BIGINT, judged BIGINT, wrong BIGINT) WITH ('connector' = 'model-guard', 'model' = 'm');
        CREATE TABLE o (k BIGINT) WITH ('connector' = 'blackhole');
        CREATE VIEW judged AS SELECT p.k FROM t p JOIN t f ON f.k = p.k AND f.ts BETWEEN p.ts AND p.ts + INTERVAL '7' DAY;
        INSERT INTO guards SELECT k, 1, 0 FROM judged;
        INSERT INTO o SELECT k FROM judged;";
    let input = |edition| PlanInput { sql: sql.into(), edition, ..PlanInput::default() };
    let plan = async |edition| input(edition).plan(PlanOptions::default()).await.expect("it plans").plan;
    let second = plan(PlannerEdition::Second).await;
    let newest = plan(PlannerEdition::default()).await;
    assert!(second.operators.len() < newest.operators.len());
    for (edition, ran) in [(PlannerEdition::Second, &second), (PlannerEdition::default(), &newest)] {
        let job = JobRecord { sql: sql.into(), plan: ran.encode(), ..job().await };
        assert_eq!(
            PlanInput::from_job_with_matching_edition(&job, None, PlannerBackend::Here)
                .await
                .expect("it plans")
                .edition,
            edition
        );
        let mut manifest = checkpoint(&job).as_ref().clone();
        let is_join = |id| ran.operator(id).is_some_and(|op| op.kind.has_state());
        manifest.operators.iter_mut().filter(|op| !is_join(op.id)).for_each(|op| op.subtasks.clear());
        let mut submitted = input(PlannerEdition::default());
        submitted.select_edition_for_savepoint(&PlanOptions::default(), &manifest).await.expect("it plans");
        assert_eq!(submitted.edition, edition);
        let mut resumed = Plan { earlier: vec![second.clone()], ..newest.clone() };
        crate::manifests::job::date_back(&mut resumed, &manifest);
        assert_eq!(resumed.operators, ran.operators);
    }
}

#[tokio::test]
async fn job_with_distinct_in_a_model_metric_can_be_rescaled_but_not_submitted() {
    let sql = SQL.replace("n BIGINT", "n DOUBLE").replace("COUNT(*)", "ML_MAE(DISTINCT k, v)");
    let input = |edition| PlanInput { sql: sql.clone(), edition, ..PlanInput::default() };
    let refusal = input(PlannerEdition::default()).plan(PlanOptions::default()).await.expect_err("it is refused");
    assert!(refusal.message.contains("DISTINCT in ML_MAE"), "{refusal}");

    let released = input(PlannerEdition::Third).plan(PlanOptions::default()).await.expect("it plans").plan;
    let job = JobRecord { sql: sql.clone(), plan: released.encode(), overrides: BTreeMap::new(), ..job().await };
    let request = RescaleJobRequest { parallelism: Some(4), ..RescaleJobRequest::default() };
    let event = plan_rescale(RequestId(1), job, request, None).await.expect("it plans");
    let LeaderEvent::Replanned { change, .. } = event else { panic!("{event:?}") };

    assert_eq!(widths(&change).into_iter().max(), Some(4));
}
