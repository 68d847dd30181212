//! One table definition serves all sites: each site fills in its own values, and a new site needs no change of the SQL.

use ef_tests::ctl::submitted_job;
use ef_tests::fleet::TestFleet;
use ef_tests::fleet::jobs::{assert_same, await_rows, await_site, await_sites, listed, sorted};
use ef_tests::seed::seed;
use ef_tests::servers::mosquitto::{MosquittoOptions, MosquittoServer, TestMqttLogin};
use ef_tests::wait::{self, PATIENCE};
use std::path::PathBuf;

const TEXT: &str = "
SET 'execution.checkpointing.interval' = '200 ms';
CREATE TABLE message (id BIGINT, site STRING METADATA VIRTUAL)
WITH ('connector' = 'mqtt', 'url' = 'mqtt://${site:broker}', 'topic' = '${site:area}/#', 'format' = 'json', 'tier' = 'gateway');
CREATE TABLE kept (id BIGINT, site STRING) WITH ('connector' = 'filesystem', 'path' = 'kept', 'format' = 'json');
INSERT INTO kept SELECT id, site FROM message;";

fn broker() -> MosquittoServer {
    MosquittoServer::start(MosquittoOptions { stores_at_end_only: true, ..MosquittoOptions::default() })
}

/// Restarts the site with labels for this broker and area.
fn label(fleet: &mut TestFleet, site: usize, broker: &MosquittoServer, area: &str) {
    let labels = format!("broker=127.0.0.1:{};area={area}", broker.port());
    fleet.sites[site].place.environment = vec![("EDGEFLOW_LABELS".into(), labels)];
    fleet.sites[site].place.restart();
}

/// Waits until the job has subscribed at this broker.
fn subscribed(broker: &MosquittoServer) {
    assert!(wait::until(PATIENCE, || broker.said().contains("Sending SUBACK")), "{}", broker.log_tail(20));
}

fn publish(broker: &MosquittoServer, area: &str, ids: std::ops::Range<u32>) {
    let payloads: Vec<Vec<u8>> = ids.map(|id| format!("{{\"id\":{id}}}").into_bytes()).collect();
    let mut session = broker.session(&TestMqttLogin::new("test")).expect("the broker answers");
    session.publish(&format!("{area}/reading"), &payloads).expect("the broker takes them");
}

#[test]
fn one_table_reads_the_broker_of_each_site_also_of_those_that_come_later_or_get_another() {
    let mut brokers = Vec::new();
    for _ in 0..4 {
        let broker = broker();
        brokers.push(broker);
    }
    let names = ["plant-a", "plant-b", "plant-c"];
    let mut fleet = TestFleet::start(seed(), &names);
    label(&mut fleet, 0, &brokers[0], "hall-0");
    label(&mut fleet, 1, &brokers[1], "hall-1");
    let file = fleet.cloud.ctl.write_sql("fleet", TEXT);
    let submitted = fleet.cloud.ctl.efctl(&["submit", &file]).success();
    let expected = "plant-c: no label `broker`, which option 'url' of table `message` requires";
    assert!(submitted.stderr.contains(expected), "{}", submitted.stderr);
    let job = submitted_job(&submitted.stdout).expect("its id");
    let reason = "this site has no label `area`; start it with --label area=VALUE";
    await_site(&fleet.cloud, "plant-c", "why its job does not run", |site| site.to_string().contains(reason));
    label(&mut fleet, 2, &brokers[2], "hall-2");
    await_sites(&fleet, &job, 3);

    let kept: PathBuf = fleet.cloud.ctl.directory().join("kept");
    for (site, broker) in brokers.iter().take(3).enumerate() {
        subscribed(broker);
        // Publish messages on a topic that this site's table does not subscribe to; they must not be read.
        publish(broker, "hall-9", 900..910);
        let first = 100 * site as u32;
        publish(broker, &format!("hall-{site}"), first..first + 50);
    }
    await_rows("of three sites", &kept, 150);

    fleet.add("plant-d");
    label(&mut fleet, 3, &brokers[3], "hall-3");
    await_sites(&fleet, &job, 4);
    subscribed(&brokers[3]);
    publish(&brokers[3], "hall-3", 300..350);
    await_rows("of a site that came later", &kept, 200);

    // The first site gets a new broker; the old broker's messages have already arrived.
    let new = broker();
    label(&mut fleet, 0, &new, "hall-7");
    subscribed(&new);
    publish(&new, "hall-7", 50..100);
    await_rows("from another broker", &kept, 250);
    let rows = (0..4).flat_map(|site| {
        let ids = if site == 0 { 0..100 } else { 100 * site..100 * site + 50 };
        ids.map(move |id| format!("{{\"id\":{id},\"site\":\"plant-{}\"}}", ['a', 'b', 'c', 'd'][site as usize]))
    });
    let mut rows: Vec<String> = rows.collect();
    rows.sort();
    assert_same("each site's own", &sorted(&kept), &rows);
    let site = listed(&fleet.cloud, "plant-a").expect("it is there");
    assert_eq!(site["labels"]["area"], "hall-7", "{site:#}");
}
