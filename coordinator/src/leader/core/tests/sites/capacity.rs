//! Tests that a region accepts no more sites than its parent can store.

use super::super::script::ScriptedCluster;
use super::ScriptedSite;
use crate::leader::site_list::DESCENDANTS_MAX;
use ef_proto::placement::Tier;
use ef_proto::wire::generated::control::{SiteBelow, SiteState, SitesBelow};

#[test]
fn full_region_refuses_only_new_sites() {
    let mut region = ScriptedCluster::site("north", Tier::Regional);
    let mut first = ScriptedSite::new("north/a", "gateway", 1, 0);
    first.dial(&mut region).expect("the first site");

    let devices = (2..DESCENDANTS_MAX).map(|number| SiteBelow {
        name: format!("north/a/{number}"),
        tier: "device".into(),
        ..SiteBelow::default()
    });
    let report = SiteState { below: Some(SitesBelow { sites: devices.collect() }), ..SiteState::default() };
    first.reports_event(&mut region, report).expect("connected");

    let mut last = ScriptedSite::new("north/b", "gateway", 1, 0);
    last.dial(&mut region).expect("the last site that fits");
    let refusal = ScriptedSite::new("north/c", "gateway", 1, 0).dial(&mut region).expect_err("full");
    assert!(refusal.message.contains("10001 sites") && refusal.message.contains("efctl delete site"), "{refusal}");
    last.dial(&mut region).expect("a known site");
}

#[test]
fn labels_fill_a_region_but_not_the_cloud() {
    for (mut cluster, expected) in [(ScriptedCluster::site("north", Tier::Regional), 9), (ScriptedCluster::new(), 10)] {
        for number in 0..10 {
            let mut site = ScriptedSite::new(&format!("north/{number}"), "gateway", 1, 0);
            site.hello.labels = (0..200).map(|key| (format!("{key:0250}"), "x".repeat(250))).collect();

            assert_eq!(site.dial(&mut cluster).is_ok(), number < expected, "site {number}");
        }
    }
}
