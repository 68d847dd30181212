//! Tests of the state that new SQL would drop at sites.

use super::*;
use crate::meta::TierSplit;

fn build_input(sql: &str) -> PlanInput {
    PlanInput { sql: sql.into(), ..PlanInput::default() }
}

/// Splits the job between gateways and the cloud.
async fn plan_tier_split(input: &PlanInput, context: &TierSplitContext) -> TierSplit {
    let mut planned = input.plan(PlanOptions::default()).await.expect("it plans");
    planned.tiers = vec![Tier::Gateway, Tier::Cloud];

    let split = tier_split::build_tier_split(input, Some(context), None, &mut planned).await.expect("it plans");
    split.expect("the job runs at sites")
}

fn describe_losses(changes: &site_state::ChangedSiteOperators) -> String {
    site_state::list_site_losses(changes, &Default::default()).into_iter().map(|loss| loss.text).collect()
}

#[tokio::test]
async fn revision_that_drops_site_state_is_refused() {
    let old = build_input(DIVIDED);
    let context = division(&["a"]).expect("one");
    let split = plan_tier_split(&old, &context).await;
    let cut = context.cut;

    let check = async |sql: String| {
        describe_losses(
            &site_state::find_changed_site_operators(&old, &build_input(&sql), &split, &cut).await.expect("it plans"),
        )
    };
    assert_eq!(check(DIVIDED.replace("v > 3", "v > 4")).await, "");
    let without_b = DIVIDED.replace(" UNION ALL SELECT k FROM b", "");
    let moved = DIVIDED.replace(", 'tier' = 'gateway', 'site.selector' = 'plant=b'", "");
    for sql in [without_b, moved] {
        let losses = check(sql).await;
        assert!(losses.contains("`Source(b)`"), "{losses}");
    }
}

#[tokio::test]
async fn narrower_selector_drops_state_at_the_sites_that_it_leaves_out() {
    let select = |pattern: &str| build_input(&DIVIDED.replace("plant=b", pattern));
    let old = select("plant=b*");
    let context = division(&["a", "b1"]).expect("one");
    let split = plan_tier_split(&old, &context).await;

    for (pattern, keeps_state) in [("plant=b*", true), ("plant=b", false), ("plant=b1", false)] {
        let changes = site_state::find_changed_site_operators(&old, &select(pattern), &split, &context.cut).await;
        assert_eq!(describe_losses(&changes.expect("it plans")).is_empty(), keeps_state, "{pattern}");
    }
}

#[tokio::test]
async fn state_dropped_at_sites_is_counted_from_their_last_report() {
    let old = build_input(DIVIDED);
    let mut context = division(&["a", "b", "b", "b"]).expect("one");
    let split = plan_tier_split(&old, &context).await;
    let new = build_input(&DIVIDED.replace(" UNION ALL SELECT k FROM b", ""));
    let changes = site_state::find_changed_site_operators(&old, &new, &split, &context.cut).await.expect("it plans");
    let mut changed = changes.iter().flat_map(|(_, changed)| changed).map(|changed| &changed.operator);
    let sink = changed.find(|op| op.name.starts_with("Sink")).expect("it sends rows up");
    let counted = |rows| {
        let holds = Some((&StateSummary { rows, ..StateSummary::default() }).into());
        let operators = vec![control::Holding { operator: sink.id.to_string(), holds }];
        control::SiteJob { holdings: Some(control::Holdings { operators }), ..control::SiteJob::default() }
    };
    let older = control::SiteJob {
        backlog: Some(control::Backlog { rows: 7, ..control::Backlog::default() }),
        ..control::SiteJob::default()
    };
    let nothing = control::SiteJob { holdings: Some(control::Holdings::default()), ..control::SiteJob::default() };
    for (site, report) in context.sites.values_mut().zip([counted(5), counted(3120), older, nothing]) {
        site.jobs = vec![control::SiteJob { job: "pumps-1".into(), ..report }];
    }
    let lost = site_state::list_state_mappings_at_sites(&changes, &context);
    let lost_rows: Vec<(&str, u64)> =
        lost.iter().map(|one| (one.site.as_str(), one.holds.expect("it is counted").rows)).collect();
    assert_eq!(lost_rows, [("b/2", 3120), ("b/3", 7)], "plant a keeps its state");
}

/// Adding a `late.table` makes edge sites send raw rows instead of partial aggregates, from which late rows cannot be
/// recovered. Such a switch is refused if it would lose state.
#[tokio::test]
async fn switch_between_rows_and_partial_results_is_refused_where_state_exists() {
    let text = |late: &str| PlanInput {
        sql: format!(
            "CREATE TABLE a (k BIGINT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts)
               WITH ('connector' = 'datagen', 'tier' = 'gateway'{late});
             CREATE TABLE late (k BIGINT) WITH ('connector' = 'blackhole');
             CREATE TABLE counts (k BIGINT, n BIGINT) WITH ('connector' = 'blackhole');
             INSERT INTO counts SELECT k, COUNT(*) FROM TABLE(TUMBLE(TABLE a, DESCRIPTOR(ts), INTERVAL '1' MINUTE))
             GROUP BY k, window_start, window_end;"
        ),
        ..PlanInput::default()
    };
    let slices = text("");
    let rows = text(", 'late.table' = 'late'");
    let context = division(&["a"]).expect("one");
    let split = plan_tier_split(&slices, &context).await;
    let cut = context.cut;

    let changes = site_state::find_changed_site_operators(&slices, &rows, &split, &cut).await.expect("it plans");
    let losses = describe_losses(&changes);
    assert!(losses.contains("`SliceWindowAggregate(TUMBLE(1 min) by k)`"), "{losses}");
    // Replace the SQL at the parent coordinator, where the state at risk is the read position in the streams from edge sites.
    let above = async |text: &PlanInput| {
        let options = PlanOptions { cut: Some(cut.clone()), ..PlanOptions::default() };
        text.plan(options).await.expect("it plans").plan
    };
    for (old, new, lost) in
        [(&rows, &slices, "`Source(a from gateway)`"), (&slices, &rows, "`Source(slices of a from gateway)`")]
    {
        let held = checkpoint(&JobRecord { plan: above(old).await.encode(), ..job().await });
        let error = crate::manifests::replacement::check_state(&held, &above(new).await, false).expect_err(lost);
        assert!(error.message.contains(lost), "{error}");
    }
}

#[tokio::test]
async fn narrower_selector_lists_only_the_sites_that_it_leaves_out() {
    let mut context = division(&["a", "b1", "b1", "b2"]).expect("one");
    let split_with = async |selector: &str| {
        let input = build_input(&DIVIDED.replace("plant=b", selector));
        let split = plan_tier_split(&input, &context).await;
        (input, split)
    };
    let (old, old_split) = split_with("plant=b*").await;
    let (new, new_split) = split_with("plant=b1").await;

    let backlog = Some(control::Backlog { rows: 7, ..control::Backlog::default() });
    for site in context.sites.values_mut() {
        site.jobs = vec![control::SiteJob { job: "pumps-1".into(), backlog, ..control::SiteJob::default() }];
    }

    let mut losses = state_loss::StateLossReport::default();
    let streams = (&Default::default(), &Default::default());
    losses.record_losses_at_sites(&old, &new, &old_split, Some(&new_split), &context, streams).await.expect("it plans");

    let mut sites: Vec<&str> = losses.at_sites.iter().map(|mapping| mapping.site.as_str()).collect();
    sites.dedup();
    assert_eq!(sites, ["b2/4"]);
}
