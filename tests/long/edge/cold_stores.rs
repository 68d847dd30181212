//! A chain of cold stores in four tiers survives its faults: each is named in the cloud, no reading counts twice, and none
//! is missing unless an event has declared it lost.

use ef_tests::fleet::ServeProcess;
use ef_tests::fleet::cold_stores::{ColdStoreChain, JOB};
use ef_tests::fleet::factories::put;
use ef_tests::fleet::jobs::await_site;
use ef_tests::proxy::{LinkConditions, ProxyDirection};
use ef_tests::wait::{self, PATIENCE};

const BERGEN: usize = 0;
const MOSS: usize = 1;
const OSLO: usize = 2;
const BACK_DOOR: usize = 1;

#[track_caller]
fn await_words(place: &ServeProcess, command: &[&str], words: &str) {
    let mut shown = String::new();
    let came = wait::until(PATIENCE, || {
        shown = place.ctl.efctl(command).stdout;
        shown.split_whitespace().collect::<Vec<_>>().join(" ").contains(words)
    });
    assert!(came, "`{words}` is not in\n{shown}");
}

fn outages(chain: &mut ColdStoreChain) {
    chain.north.link.cut();
    chain.work();
    chain.check_region("while the cloud is out of reach");
    await_site(&chain.cloud, "north/moss", "an unknown state", |site| site["state"] == "UNKNOWN");
    chain.north.link.heal();
    chain.check_cloud("after the region was cut off");

    chain.stores[MOSS].site.link.cut();
    chain.work();
    chain.check_alarms("while a gateway is cut off");
    await_words(&chain.cloud, &["why"], "Site `north/moss` has been offline");
    await_words(&chain.cloud, &["get", "jobs"], "site `north/moss` is offline");
    chain.doors[BACK_DOOR].kill();
    chain.add_aggregate();
    chain.north.place.restart();
    chain.stores[OSLO].site.place.restart();
    chain.cloud.restart();
    chain.stores[MOSS].site.link.heal();
    chain.doors[BACK_DOOR].restart();
    for site in ["north/moss", "north/bergen/back"] {
        await_site(&chain.cloud, site, "the new revision", |site| site["jobs"][0]["revision"] == 2);
    }
    chain.work();
    chain.check_cloud("after a new revision, with kills");

    chain.north.place.signal(libc::SIGSTOP);
    chain.stores[OSLO].site.place.signal(libc::SIGSTOP);
    chain.work();
    await_words(&chain.cloud, &["why"], "Site `north` has sent no heartbeat");
    let slow = LinkConditions { bytes_per_second: Some(250), ..LinkConditions::default() };
    chain.stores[MOSS].site.link.set(ProxyDirection::ToServer, slow);
    chain.north.place.signal(libc::SIGCONT);
    chain.stores[OSLO].site.place.signal(libc::SIGCONT);
    chain.check_cloud("after a freeze, over a slow link");
    chain.stores[MOSS].site.link.set(ProxyDirection::ToServer, LinkConditions::default());
    chain.check_region("after a freeze");
    chain.check_alarms("after a freeze");
}

/// The faults of what a job depends on are named in the cloud, whichever tier has them.
fn disk_broker_and_database(chain: &mut ColdStoreChain) {
    chain.disk.fill();
    chain.work();
    await_words(&chain.cloud, &["get", "jobs"], "site `north/bergen`");
    await_words(&chain.cloud, &["get", "jobs"], "is full");
    chain.disk.free();
    chain.check_cloud("after a full disk");

    chain.stores[BERGEN].broker.stop().expect("it ends");
    await_words(&chain.cloud, &["why"], "site `north/bergen`");
    await_words(&chain.cloud, &["why"], "MQTT broker");
    chain.stores[BERGEN].broker.start_again().expect("it starts");

    chain.postgres_link.cut();
    chain.work();
    chain.check_region("while PostgreSQL is out of reach");
    await_words(&chain.cloud, &["why"], "The job waits for a server");
    chain.postgres_link.heal();
    chain.check_cloud("after a stopped broker, and without PostgreSQL");
    chain.check_alarms("after a full disk and a stopped broker");
}

/// A door that has started in 1970 has had its clock set. Then it reboots into 1970.
fn door_clock(chain: &mut ColdStoreChain) {
    await_words(&chain.cloud, &["events", JOB], "jump in the event time");
    let windows = |condition: &str| {
        chain.postgres.ask(&format!("SELECT COUNT(*) FROM drafts WHERE door = 'north/bergen/back' AND {condition}"))
    };
    assert!(wait::until(PATIENCE, || windows("started > '2000-01-01'") != "0"), "the door's windows do not resume");
    assert_eq!([windows("started < '2000-01-01'"), windows("n = 0")], ["1", "0"], "only windows with readings");

    chain.doors[BACK_DOOR].is_in_1970 = true;
    chain.doors[BACK_DOOR].restart();
    chain.work();
    chain.doors[BACK_DOOR].is_in_1970 = false;
    chain.check_cloud("after a door has rebooted into 1970");
    let job =
        chain.cloud.ctl.wait_job(JOB, "a late row", PATIENCE, |job| job["losses"]["late_rows"].as_u64() > Some(0));
    assert_eq!(job["losses"]["late_rows"], 1);
}

/// A gateway is deleted. Its open window is lost, and the totals continue without it.
fn closed_store(chain: &mut ColdStoreChain) {
    let (closed_s, store) = (chain.now_s, &mut chain.stores[OSLO]);
    store.site.place.kill();
    store.may_lack.extend(closed_s - 10..closed_s + 20);
    chain.work();
    await_words(&chain.cloud, &["get", "jobs"], "site `north/oslo` is offline");
    let deleted = chain.north.place.ctl.efctl(&["delete", "site", "north/oslo"]).success();
    assert!(deleted.stdout.contains("site north/oslo deleted"), "{}", deleted.stdout);
    chain.check_cloud("after a site was deleted");
    chain.cloud.ctl.wait_job(JOB, "five sites", PATIENCE, |job| job["sites"] == 5 && job["sites_running"] == 5);
}

/// A gateway cannot read again what its broker has delivered, so it loses the readings of its open window.
fn gateway_disks(chain: &mut ColdStoreChain) {
    let copy = chain.work.path().join("copy");
    chain.stores[MOSS].site.place.kill();
    put(&chain.stores[MOSS].site.data(), &copy);
    // The image of a disk includes the output of file sinks, which would otherwise refuse the older state.
    let alarms = chain.stores[MOSS].site.place.ctl.directory().join("alarms");
    let copied_alarms = chain.work.path().join("copied-alarms");
    put(&alarms, &copied_alarms);
    chain.stores[MOSS].site.place.restart();
    let seconds = chain.work();
    chain.check_cloud("after a backup");
    for (store, words) in [(MOSS, "has gone back to an older state"), (OSLO, "has started from scratch")] {
        let store = &mut chain.stores[store];
        store.may_lack.extend(seconds.end - 10..seconds.end);
        store.site.place.kill();
        let subscriptions = || store.broker.said().matches("Sending SUBACK").count();
        let before = subscriptions();
        if words.contains("scratch") {
            std::fs::remove_dir_all(store.site.data()).expect("it is ours");
            store.site.rejoin(&chain.north.place, "gateway");
            assert!(wait::until(PATIENCE, || store.broker.said().matches("Sending SUBACK").count() > before));
        } else {
            put(&copy, &store.site.data());
            put(&copied_alarms, &alarms);
            store.site.place.restart();
        }
        await_words(&chain.cloud, &["events", JOB], &format!("site `{}` {words}", store.site.name));
    }
    chain.work();
    chain.check_cloud("after a restored and a lost gateway");
    chain.check_region("after a restored and a lost gateway");
}

/// The cloud's rows only pass through the region, so they do not depend on its disk.
fn region_disks(chain: &mut ColdStoreChain) {
    let copy = chain.work.path().join("copy");
    chain.north.place.kill();
    put(&chain.north.data(), &copy);
    chain.north.place.restart();
    chain.work();
    chain.check_cloud("after a backup of the region");
    chain.north.place.kill();
    put(&copy, &chain.north.data());
    chain.north.place.restart();
    chain.north.place.ctl.efctl(&["token", "confirm"]).success();
    chain.work();
    chain.check_cloud("after the region was restored");

    chain.north.place.kill();
    std::fs::remove_dir_all(chain.north.data()).expect("it is ours");
    chain.north.rejoin(&chain.cloud, "regional");
    chain.work();
    await_words(&chain.stores[MOSS].site.place, &["why"], "restart this site with --join TOKEN");
    chain.stores.iter_mut().for_each(|store| store.site.rejoin(&chain.north.place, "gateway"));
    chain.check_cloud("after the region has lost its disk");
    chain.await_all_running();
}

#[test]
fn cold_stores_in_four_tiers_count_each_reading_once() {
    let mut chain = ColdStoreChain::start();
    chain.doors[BACK_DOOR].is_in_1970 = true;
    chain.work();
    chain.doors[BACK_DOOR].is_in_1970 = false;
    chain.check_cloud("without faults");
    await_words(&chain.cloud, &["describe", "site", "north/bergen/front"], "Parent: north/bergen");
    outages(&mut chain);
    disk_broker_and_database(&mut chain);
    door_clock(&mut chain);
    gateway_disks(&mut chain);
    region_disks(&mut chain);
    closed_store(&mut chain);
}
