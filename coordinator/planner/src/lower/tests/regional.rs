//! Tests the operators of a regional tier: windows and joins over its gateways, and the merging of partial results.

use super::cut::{GATEWAY, REGIONAL, TIERS, joined, names, sums, table, written};
use super::*;
use crate::contract::options::JobPartSpec;
use crate::tests::AnyModel;
use crate::{PlannedJob, plan_part};
use ef_proto::placement::Tier;
use ef_proto::plan::Plan;

fn try_part(sql: &str, here: Tier) -> Result<PlannedJob, String> {
    let (labels, continued, columns) = Default::default();
    let (job, tiers, site) = ("j1".into(), TIERS.to_vec(), "a".into());
    let cut = Some(JobPartSpec { job, tiers, here, site, labels, slices: true, continued, columns });
    plan_part(sql, &BTreeMap::new(), PlanOptions { cut, ..PlanOptions::default() }, &AnyModel)
        .map_err(|e| e.to_string())
}

/// The operators at a gateway, at its region and in the cloud, without Calcs and without the parameters of windows.
#[track_caller]
fn parts(sql: &str) -> [String; 3] {
    TIERS.map(|here| {
        let plan = try_part(sql, here).unwrap_or_else(|error| panic!("{error}\n{sql}")).plan;
        assert_eq!(Plan::decode(&plan.encode()).as_ref(), Ok(&plan));
        assert_eq!(plan.validate(), Ok(()));
        let short = |name: &str| match name.split_once('(') {
            Some((kind, _)) if kind.contains("Window") || kind.contains("Aggregate") => kind.to_owned(),
            _ => name.to_owned(),
        };
        names(&plan).into_iter().map(short).collect::<Vec<_>>().join(", ")
    })
}

fn tables() -> String {
    table("g", GATEWAY) + &table("h", GATEWAY) + &written("r", REGIONAL) + &written("c", "")
}

#[test]
fn window_into_a_regional_table_runs_at_the_region() {
    let [gateway, region, cloud] = parts(&format!("{} INSERT INTO r {};", tables(), sums("g")));
    assert_eq!(gateway, "Source(g), SliceWindowAggregate, Sink(slices of g to regional)");
    assert_eq!(region, "Source(slices of g from gateway), GlobalWindowAggregate, Sink(r)");
    assert_eq!(cloud, "");
}

#[test]
fn joins_and_updating_aggregates_run_at_the_region() {
    for (query, operator) in [(joined(), "WindowJoin"), ("SELECT k, SUM(v) FROM g GROUP BY k".into(), "GroupAggregate")]
    {
        let [_, region, cloud] = parts(&format!("{} INSERT INTO r {query};", tables()));
        assert!(region.contains(operator) && cloud.is_empty(), "{region} | {cloud}");
    }
}

#[test]
fn window_for_both_tiers_has_a_total_in_each_and_one_first_phase() {
    let [gateway, region, cloud] = parts(&format!("{0} INSERT INTO r {1}; INSERT INTO c {1};", tables(), sums("g")));
    assert_eq!(gateway, "Source(g), SliceWindowAggregate, Sink(slices of g to regional), Sink(slices of g to cloud)");
    assert_eq!(region, "Source(slices of g from gateway), GlobalWindowAggregate, Sink(r)");
    assert_eq!(cloud, "Source(slices of g from gateway), GlobalWindowAggregate, Sink(c)");
}

#[test]
fn late_rows_of_a_regional_window_reach_their_table_in_the_cloud() {
    let tables =
        table("g", &format!("{GATEWAY}, 'late.table' = 'late'")) + &written("r", REGIONAL) + &written("late", "");
    let [_, region, cloud] = parts(&format!("{tables} INSERT INTO r {};", sums("g")));
    assert!(region.contains("WindowAggregate") && region.contains("Sink(late rows of g to cloud)"), "{region}");
    assert_eq!(cloud, "Source(late rows of g from regional), Sink(late)");
}

#[test]
fn merge_tier_merges_partial_results_on_the_way_up() {
    let sql = format!("SET 'table.optimizer.merge-tier' = 'regional'; {} INSERT INTO c {};", tables(), sums("g"));
    let [gateway, region, cloud] = parts(&sql);
    assert_eq!(gateway, "Source(g), SliceWindowAggregate, Sink(slices of g to regional)");
    assert_eq!(region, "Source(slices of g from gateway), MergeWindowAggregate, Sink(slices of g to cloud)");
    assert_eq!(cloud, "Source(slices of g from regional), GlobalWindowAggregate, Sink(c)");
    assert_eq!(try_part(&sql, Tier::Cloud).expect("as above").tiers, TIERS);
}

#[test]
fn regional_table_gets_no_rows_from_the_cloud_or_from_other_regions() {
    for other in ["", REGIONAL] {
        let tables = table("g", other) + &table("h", other) + &written("r", REGIONAL);
        let error = try_part(&format!("{tables} INSERT INTO r {};", joined()), Tier::Cloud).expect_err("refused");
        assert!(error.contains("rows cannot be sent to a lower tier"), "{error}");
    }
}
