//! Known pitfalls of forwarding rows from a site to its parent, one test each.

use super::*;
use std::path::PathBuf;

/// Copies a site's disk.
fn copy(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a temporary directory");
    for entry in std::fs::read_dir(from).expect("it is there") {
        let from: PathBuf = entry.expect("readable").path();
        let to = to.join(from.file_name().expect("it has a name"));
        if from.is_dir() { copy(&from, &to) } else { std::fs::copy(&from, &to).map(drop).expect("writable") }
    }
}

/// Lets the parent take checkpoints until it no longer needs any record of the site's log.
fn acknowledged(above: &mut Above, sink: &mut BridgeSink) {
    let waits = |sink: &mut BridgeSink| {
        sink.on_clock(7000).expect("no failure");
        sink.backlog().expect("it has a log").rows
    };
    above.read(|_| waits(sink) == 0).expect("it is acknowledged");
}

#[test]
fn epochs_of_the_two_ends_have_nothing_to_do_with_each_other() {
    let (at, directory) = (Rendezvous::service(), tempfile::tempdir().expect("a temporary directory"));
    let mut sink = below(&at, directory.path(), None).expect("it opens");
    let mut above = Above::open(&at, BridgeGapPolicy::Fail, &[]);
    write(&mut sink, 70_000, 0..3);
    above.read(|above| above.rows.len() == 3).expect("they come");
    acknowledged(&mut above, &mut sink);
    assert!(above.epoch < 70_000);
    // Put the parent's checkpoint epochs far ahead of the child site's, which restart from the first.
    above.epoch = 1_000_000;
    let position = above.checkpoint();
    let blob = write(&mut sink, 70_001, 3..5);
    drop((sink, above));
    let mut sink = below(&at, directory.path(), Some((1, &blob))).expect("it goes on");
    write(&mut sink, 2, 5..6);
    let mut above = Above::open(&at, BridgeGapPolicy::Fail, &[position]);
    above.read(|above| above.rows == [3, 4, 5]).expect("they come once");
    acknowledged(&mut above, &mut sink);
}

#[test]
fn cloud_that_goes_back_to_the_older_checkpoint_finds_its_rows_at_the_site() {
    let (at, directory) = (Rendezvous::service(), tempfile::tempdir().expect("a temporary directory"));
    let mut sink = below(&at, directory.path(), None).expect("it opens");
    let mut above = Above::open(&at, BridgeGapPolicy::Fail, &[]);
    for piece in 0..3 {
        let from = piece * 10;
        write(&mut sink, piece as u64 + 1, from..from + 10);
        above.read(|above| above.rows.len() as i64 == from + 10).expect("they come");
        acknowledged(&mut above, &mut sink);
    }
    let older = above.checkpoint();
    write(&mut sink, 4, 30..40);
    above.read(|above| above.rows.len() == 40).expect("they come");
    drop(above);
    let mut above = Above::open(&at, BridgeGapPolicy::Fail, &[older]);
    above.read(|above| above.rows == (30..40).collect::<Vec<_>>()).expect("none is missing");
}

#[test]
fn site_that_goes_back_to_an_old_copy_of_its_disk_loses_and_doubles_nothing() {
    let (at, root) = (Rendezvous::service(), tempfile::tempdir().expect("a temporary directory"));
    let [disk, image] = ["disk", "image"].map(|name| root.path().join(name));
    let mut above = Above::open(&at, BridgeGapPolicy::Fail, &[]);
    let mut sink = below(&at, &disk, None).expect("it opens");
    let blob = write(&mut sink, 1, 0..5);
    above.read(|above| above.rows.len() == 5).expect("they come");
    drop(sink);
    copy(&disk, &image);
    // After its disk was copied, the site restarts several times, and forgets its older job starts once the parent has
    // acknowledged them.
    let mut last = blob.clone();
    for epoch in 2..6 {
        let from = epoch * 10;
        let mut sink = below(&at, &disk, Some((epoch as u64 - 1, &last))).expect("it goes on");
        last = write(&mut sink, epoch as u64, from..from + 3);
        above.read(|above| above.rows.last() == Some(&(from + 2))).expect("they come");
        acknowledged(&mut above, &mut sink);
    }
    let before = above.rows.clone();
    // In the second round, the copy of the site's disk connects with an outdated fencing token.
    for from in [100, 200] {
        std::fs::remove_dir_all(&disk).expect("it was there");
        copy(&image, &disk);
        let mut sink = below(&at, &disk, Some((1, &blob))).expect("it goes on");
        let state = write(&mut sink, 2, from..from + 3);

        // These rows have neither a time nor offsets, so only the user can know that they are new.
        above.read(|above| !above.source.list_warnings().is_empty()).expect("they are held");
        assert!(!above.rows.contains(&from));
        let remedy = above.source.list_warnings().remove(0).remedy;
        let code = remedy.split_once("--count-held ").and_then(|(_, rest)| rest.split_once('`')).expect("a code").0;
        at.bridges.set_held_rows_choices(&[format!("count:{code}")]);

        // A restarted sink connects at once.
        drop(sink);
        let mut sink = below(&at, &disk, Some((2, &state))).expect("it resumes");
        above.read(|above| above.rows.last() == Some(&(from + 2))).expect("new rows under known numbers come, too");
        acknowledged(&mut above, &mut sink);
    }
    assert_eq!(above.rows, [before, vec![100, 101, 102, 200, 201, 202]].concat());
}

#[test]
fn partition_of_an_ended_site_stays_closed_after_a_restore() {
    let (at, directory) = (Rendezvous::service(), tempfile::tempdir().expect("a temporary directory"));
    let mut sink = below(&at, directory.path(), None).expect("it opens");
    let mut above = Above::open(&at, BridgeGapPolicy::Fail, &[]);
    write(&mut sink, 1, 0..3);
    sink.on_input_end().expect("there is room");
    complete(&mut sink, 2);
    above.read(|above| above.closed).expect("the end comes behind the rows");
    assert_eq!(above.rows, [0, 1, 2]);
    let position = above.checkpoint();
    drop(above);
    let mut above = Above::open(&at, BridgeGapPolicy::Fail, &[position]);
    above.read(|above| above.epoch == 3).expect("no failure");
    assert_eq!(above.opened, 0, "it would hold back event time for ever");
}

/// The event times that the parent receives while one or both of two sites are offline. No site may appear idle, and no
/// watermark may exceed what its site has sent.
fn times_while_offline(leave: &[&str]) -> Vec<Option<i64>> {
    let (at, root) = (Rendezvous::service(), tempfile::tempdir().expect("a temporary directory"));
    let mut above = Above::open(&at, BridgeGapPolicy::Fail, &[]);
    let mut sinks: Vec<(&str, BridgeSink)> = ["a", "b"]
        .map(|site| (site, of_site(site, &schema(), &at, &root.path().join(site), None).expect("it opens")))
        .into();
    for (_, sink) in &mut sinks {
        sink.on_watermark(100);
        write(sink, 1, 0..2);
    }
    above.read(|above| above.rows.len() == 4 && above.times.len() == 2).expect("they come");
    sinks.retain(|(site, _)| !leave.contains(site));
    for (_, sink) in &mut sinks {
        sink.on_watermark(900);
        write(sink, 2, 2..4);
    }
    let (rows, epoch) = (4 + 2 * sinks.len(), above.epoch + 50);
    above.read(|above| above.rows.len() == rows && above.epoch >= epoch).expect("those that are there go on");
    assert!(!above.closed);
    above.times
}

#[test]
fn offline_site_is_not_idle_however_busy_others_are() {
    assert_eq!(times_while_offline(&["a"]), [Some(100), Some(100), Some(900)]);
}

#[test]
fn event_time_stalls_when_all_sites_are_offline() {
    assert_eq!(times_while_offline(&["a", "b"]), [Some(100), Some(100)]);
}

#[test]
fn restored_partition_starts_at_its_watermark_and_never_regresses() {
    let (at, directory) = (Rendezvous::service(), tempfile::tempdir().expect("a temporary directory"));
    let mut sink = below(&at, directory.path(), None).expect("it opens");
    sink.on_watermark(500);
    let blob = write(&mut sink, 1, 0..3);
    let mut above = Above::open(&at, BridgeGapPolicy::Fail, &[]);
    above.read(|above| above.times == [Some(500)]).expect("it comes with the rows");
    let position = above.checkpoint();
    drop((above, sink));
    let mut above = Above::open(&at, BridgeGapPolicy::Fail, &[position]);
    above.read(|above| above.times == [Some(500)]).expect("before the site has said anything");
    // The site's job restores a checkpoint, and its own event time starts from the beginning.
    let mut sink = below(&at, directory.path(), Some((1, &blob))).expect("it goes on");
    sink.on_watermark(200);
    write(&mut sink, 2, 3..4);
    above.read(|above| above.rows == [3]).expect("it comes");
    sink.on_watermark(600);
    write(&mut sink, 3, 4..5);
    above.read(|above| above.times.last() == Some(&Some(600))).expect("it goes on");
    assert!(above.times.is_sorted(), "{:?}", above.times);
}

#[test]
fn end_of_the_input_arrives_although_the_log_has_lost_its_end() {
    let at = Rendezvous::port();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut sink = below(&at, directory.path(), None).expect("it opens");
    let file = directory.path().join("log").join(crate::journal::segment::name_of(0));

    write(&mut sink, 1, 0..5);
    let intact = std::fs::read(&file).expect("it exists");
    write(&mut sink, 2, 5..9);
    sink.on_input_end().expect("there is space");
    complete(&mut sink, 3);
    std::fs::write(&file, intact).expect("writable");

    let mut above = Above::open(&at, BridgeGapPolicy::Fail, &[]);
    above.read(|above| above.closed).expect("the end arrives");
    assert_eq!(above.rows, [0, 1, 2, 3, 4]);
    assert_eq!(counted(&above.source)[Counter::LostRows], 4);
}

#[test]
fn sender_that_would_repeat_rows_is_refused_until_it_allows_that() {
    let at = Rendezvous::port();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut sink = below(&at, directory.path(), None).expect("it opens");
    let mut above = Above::open(&at, BridgeGapPolicy::Fail, &[]);
    write(&mut sink, 1, 0..2);
    above.read(|above| above.rows.len() == 2).expect("they come");
    let older = complete(&mut sink, 2);
    write(&mut sink, 3, 2..4);
    above.read(|above| above.rows.len() == 4).expect("they come");
    drop(sink);

    let context = SubtaskContext { durable: Some(directory.path().into()), ..place() };
    let restore = SinkRestore { blobs: std::slice::from_ref(&older), ..SinkRestore::default() };
    let mut sink = BridgeSink::open(&options("a", &at.address), &schema(), &context, &restore).expect("it opens");
    let rewound = write(&mut sink, 4, 2..5);
    let is_refused = || format!("{:?}", context.stall_reasons.most_severe()).contains("sink.allow-output-rewind");
    above.read(|_| is_refused()).expect("no failure");
    assert_eq!(above.rows, [0, 1, 2, 3]);
    drop(sink);

    let allowing = connector::BridgeSinkOptions { allows_rewind: true, ..options("a", &at.address) };
    let _sink = open(&allowing, &schema(), &at, directory.path(), Some((4, &rewound))).expect("it opens");
    above.read(|above| above.rows.len() == 7).expect("they come");
    assert_eq!(above.rows, [0, 1, 2, 3, 2, 3, 4]);
}
