//! METADATA column `site`: the name of the site that reads the row.

use super::cut::{GATEWAY, PLACES, TIERS, halves, part_of, table};
use super::*;
use crate::contract::options::JobPartSpec;
use crate::tests::AnyModel;
use ef_proto::placement::Tier;
use ef_proto::plan::Plan;

fn named(place: &str) -> String {
    table("g", place).replace("spare STRING", "site STRING METADATA VIRTUAL, whose AS site || k")
}

const BY_SITE: &str = "SELECT site, COUNT(*), MIN(whose) FROM TABLE(TUMBLE(TABLE g, DESCRIPTOR(ts), INTERVAL '1' MINUTE)) \
                       GROUP BY site, window_start, window_end;";

#[test]
fn windows_by_the_site_run_there_under_ids_that_do_not_name_it() {
    let sql = named(GATEWAY) + BY_SITE;
    let [below, above] = halves(&sql);
    assert_eq!((kinds(&below, "WindowAggregate").len(), kinds(&above, "WindowAggregate").len()), (1, 0));
    let [a, b] = [PLACES[0], PLACES[1]].map(|place| part_of(&sql, &TIERS, place).expect("a plan").plan);
    assert!(text(&a).contains("'a/line'") && !text(&a).contains("'b/line'"), "{}", text(&a));
    let [shown, other] = [text(&a), text(&b)];
    assert_eq!(shown.replace("a/line", "b/line"), other);
    let ids = |plan: &Plan| plan.operators.iter().map(|op| (op.id, op.schema.clone())).collect::<Vec<_>>();
    assert_eq!(ids(&a), ids(&b));
}

#[test]
fn without_sites_it_is_the_coordinators_own() {
    let sql = named("") + "SELECT site FROM g;";
    assert!(text(&planned(&sql, 1)).contains("''"), "{}", text(&planned(&sql, 1)));
    let cut = JobPartSpec {
        job: "j".into(),
        tiers: vec![Tier::Cloud],
        here: Tier::Cloud,
        site: "shop-3".into(),
        labels: BTreeMap::new(),
        slices: true,
        continued: BTreeMap::new(),
        columns: BTreeMap::new(),
    };
    let options = PlanOptions { name: "test".into(), parallelism: Some(1), cut: Some(cut), ..PlanOptions::default() };
    let plan = plan(&sql, &BTreeMap::new(), options, &AnyModel).expect("a plan");
    assert!(text(&plan).contains("'shop-3'"), "{}", text(&plan));
    let error = try_plan(&sql.replace("site STRING", "site INT"), 1).expect_err("a number").to_string();
    assert!(error.contains("metadata 'site'") && error.contains("accepted: STRING"), "{error}");
}

#[test]
fn a_bridge_has_the_names_of_those_that_sent_the_rows() {
    let sql = "CREATE TABLE g (k STRING, site STRING METADATA) \
               WITH ('connector' = 'bridge', 'stream' = 's', 'listen' = '127.0.0.1:7080'); SELECT site FROM g;";
    let plan = planned(sql, 1);
    let OperatorKind::Source(source) = &plan.operators[0].kind else { panic!("{}", text(&plan)) };
    assert_eq!(source.metadata, [(source.physical.len() - 1, "site".to_string())]);
}
