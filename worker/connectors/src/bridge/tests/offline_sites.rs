//! Tests of how long event time waits for sites that are offline or deleted.

use super::*;

/// Sets up two sites, and a parent that has read both up to event time 100.
fn two_sites(at: &Rendezvous, root: &Path) -> (BridgeSink, BridgeSink, Above) {
    let [mut a, mut b] = ["a", "b"].map(|site| of_site(site, &schema(), at, &root.join(site), None).expect("it opens"));
    for sink in [&mut a, &mut b] {
        sink.on_watermark(100);
        write(sink, 1, 0..1);
    }
    let mut above = Above::open(at, BridgeGapPolicy::Continue, &[]);
    above.read(|above| above.times == [Some(100), Some(100)]).expect("they come");
    (a, b, above)
}

#[test]
fn site_offline_for_too_long_stops_holding_back_event_time() {
    let (at, root) = (Rendezvous::service(), tempfile::tempdir().expect("a temporary directory"));
    let (mut a, mut b, mut above) = two_sites(&at, root.path());
    let state_of_a = complete(&mut a, 2);
    drop(a);
    b.on_watermark(300);
    write(&mut b, 2, 1..2);
    above.read(|above| above.times.last() == Some(&Some(300))).expect("it comes");
    let wait = |above: &mut Above, ms: i64| {
        let until = above.clock.load(Ordering::Relaxed) + ms;
        above.read(|above| above.clock.fetch_add(1000, Ordering::Relaxed) >= until).expect("the job is live");
    };
    wait(&mut above, HOLD_MS / 2);
    assert_eq!(above.times.last(), Some(&Some(300)), "it is waited for");
    // After a restore, the time for which an offline site has held back event time must continue from its checkpointed value.
    let position = above.checkpoint();
    drop(above);
    let mut above = Above::open(&at, BridgeGapPolicy::Continue, &[position]);
    above.read(|above| above.times == [Some(100), Some(300)]).expect("as it was");
    // Site `b` stays connected, so the time for which the offline site holds back event time counts towards its limit.
    write(&mut b, 3, 2..3);
    above.read(|above| above.rows == [2]).expect("it is");
    wait(&mut above, HOLD_MS * 2 / 3);
    above.times.dedup();
    assert_eq!(above.times, [Some(100), Some(300), None], "it was waited for long enough");
    assert!(above.source.list_offline_sites().iter().any(|absence| absence.site == "a" && absence.let_go));
    let position = above.checkpoint();
    drop(above);
    // Site `a` reconnects, with a backlog of rows from two checkpoints.
    let mut a = of_site("a", &schema(), &at, &root.path().join("a"), Some((2, &state_of_a))).expect("it resumes");
    for (epoch, watermark) in [(3, 200), (4, 250)] {
        a.on_watermark(watermark);
        write(&mut a, epoch, watermark..watermark + 1);
    }
    let mut above = Above::open(&at, BridgeGapPolicy::Continue, &[position]);
    above.read(|above| above.rows == [200, 250] && above.times.last() == Some(&Some(250))).expect("it has caught up");
    assert_eq!(above.times[..2], [None, Some(300)], "it holds back nobody before its rows come");
}

#[test]
fn site_that_was_cut_off_for_too_long_counts_when_its_backlog_is_read() {
    let (at, root) = (Rendezvous::service(), tempfile::tempdir().expect("a temporary directory"));
    let (mut a, mut b, mut above) = two_sites(&at, root.path());
    let hour = 60 * HOLD_MS;
    b.on_watermark(hour);
    write(&mut b, 2, 1..2);
    above.read(|above| above.times.last() == Some(&Some(hour))).expect("it comes");
    let mut position: serde_json::Value = serde_json::from_slice(&above.checkpoint()).expect("it reads");
    drop(above);
    position["sites"]["a"]["behind"] = true.into();
    // Simulate a checkpoint of an older version, which lacks this field.
    position.as_object_mut().expect("an object").remove("unmet");
    position["sites"]["a"].as_object_mut().expect("an object").remove("lost");
    // Site `a` keeps writing rows and watermarks while the parent's job is stopped.
    for quarter in 1..=4 {
        a.on_watermark(quarter * hour / 4);
        write(&mut a, quarter as u64 + 1, quarter..quarter + 1);
    }
    let mut above = Above::open(&at, BridgeGapPolicy::Continue, &[position.to_string().into_bytes()]);
    above.read(|above| above.rows == [1, 2, 3, 4] && above.times.len() > 2).expect("they come");
    assert_eq!(above.times, [None, Some(hour), Some(hour)], "the other one waits for none of them");
}

#[test]
fn idle_site_that_was_cut_off_is_waited_for_until_its_new_rows_are_read() {
    let (at, root) = (Rendezvous::service(), tempfile::tempdir().expect("a temporary directory"));
    let (mut a, mut b, mut above) = two_sites(&at, root.path());
    a.on_idle();
    complete(&mut a, 2);
    above.read(|above| above.times.last() == Some(&None)).expect("it is idle");
    let position = above.checkpoint();
    drop(above);
    b.on_watermark(900);
    write(&mut b, 2, 1..2);
    for epoch in 3..9 {
        a.on_watermark(epoch * 100);
        write(&mut a, epoch as u64, epoch..epoch + 1);
    }
    let mut above = Above::open(&at, BridgeGapPolicy::Continue, &[position]);
    let tick = |above: &Above| above.clock.fetch_add(100, Ordering::Relaxed);
    above.read(|above| tick(above) >= 0 && above.rows.len() == 7).expect("they come");
    assert!(!above.times.contains(&None), "{:?}", above.times);
}

#[test]
fn deleted_site_is_not_awaited_and_resumes_if_it_returns() {
    let (at, root) = (Rendezvous::service(), tempfile::tempdir().expect("a temporary directory"));
    let (a, _b, mut above) = two_sites(&at, root.path());
    let before = above.checkpoint();
    above.read(|above| above.epoch > 4).expect("they have heard");
    at.bridges.hear_of_sites(vec!["a".into()], true);
    let tick = |above: &Above| above.clock.fetch_add(100, Ordering::Relaxed);
    above.read(|above| tick(above) > 2000).expect("the job is live");
    assert!(!above.closed, "it is connected");
    drop(a);
    above.read(|above| tick(above) > 0 && above.closed).expect("it is over");
    // Restore an earlier checkpoint: the deleted site's partition must be closed again.
    drop(above);
    let mut above = Above::open(&at, BridgeGapPolicy::Continue, &[before]);
    above.read(|above| tick(above) > 0 && above.closed).expect("it is over");
    let mut a = of_site("a", &schema(), &at, &root.path().join("a"), None).expect("it resumes");
    a.on_watermark(400);
    write(&mut a, 2, 5..7);
    above.read(|above| above.rows == [5, 6]).expect("none is lost or doubled");
    above.read(|above| above.times.last() == Some(&Some(400))).expect("it counts again");
}
