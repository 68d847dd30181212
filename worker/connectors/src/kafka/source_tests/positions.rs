//! Tests of where reading starts, ends and resumes: checkpointed positions, group offsets and startup modes.

use super::*;
use ef_proto::ids::Epoch;

#[test]
fn positions_resume_at_another_parallelism_with_exactly_the_remaining_rows() {
    let world = World::new(&[("t", 5)]);
    (0..5).for_each(|p| world.numbers("t", p as i32, p * 10_000..p * 10_000 + 9_000));
    let table = world.table(&[("topic", "t"), ("scan.bounded.mode", "latest-offset")]);
    let (mut all, mut blobs) = (Vec::new(), Vec::new());
    for (parallelism, stop_at) in [(2, 3_000), (3, 2_000), (1, 1_000), (4, usize::MAX)] {
        let mut next = Vec::new();
        for index in 0..parallelism {
            let mut source = table.open(index, parallelism, &blobs).expect("opens");
            all.extend(numbers(&read(source.as_mut(), |batches| count(batches) >= stop_at).expect("reads").0));
            next.push(source.position().expect("a position"));
        }
        blobs = next;
    }
    let expected: Vec<i64> = (0..5).flat_map(|p| p * 10_000..p * 10_000 + 9_000).collect();
    assert_eq!(sorted(all), expected);
}

#[test]
fn checkpoint_before_the_first_discovery_keeps_the_restored_offsets() {
    let world = World::new(&[("t", 2)]);
    (0..2).for_each(|p| world.numbers("t", p, 0..100));
    let table = world.table(&[("topic", "t"), ("scan.bounded.mode", "latest-offset")]);
    let mut source = table.open(0, 1, &[]).expect("opens");
    read(source.as_mut(), |_| false).expect("reads");
    let blob = source.position().expect("a position");
    // Restore, and take a checkpoint immediately.
    let early = table.open(0, 1, std::slice::from_ref(&blob)).expect("opens").position().expect("a position");
    assert_eq!(String::from_utf8(early), String::from_utf8(blob));
    // Start fresh, and take a checkpoint immediately: everything is read after restoring it.
    let early = table.open(0, 1, &[]).expect("opens").position().expect("a position");
    let mut source = table.open(0, 1, &[early]).expect("opens");
    assert_eq!(count(&read(source.as_mut(), |_| false).expect("reads").0), 200);
}

#[test]
fn offsets_are_committed_to_the_group_when_the_checkpoint_completes() {
    let world = World::new(&[("t", 1)]);
    world.numbers("t", 0, 0..50);
    let table = world.table(&[("topic", "t"), ("properties.group.id", "g"), ("scan.bounded.mode", "latest-offset")]);
    let mut source = table.open(0, 1, &[]).expect("opens");
    read(source.as_mut(), |_| false).expect("reads");
    source.snapshot(Epoch(1)).expect("a position");
    source.on_checkpoint_complete(Epoch(1)).expect("told");
    drop(source);
    assert_eq!(world.committed("t", "g"), rdkafka::Offset::Offset(50));
    world.numbers("t", 0, 50..60);
    let table = world.table(&[
        ("topic", "t"),
        ("properties.group.id", "g"),
        ("scan.startup.mode", "group-offsets"),
        ("scan.bounded.mode", "latest-offset"),
    ]);
    let mut source = table.open(0, 1, &[]).expect("opens");
    assert_eq!(numbers(&read(source.as_mut(), |_| false).expect("reads").0), (50..60).collect::<Vec<_>>());
}

#[test]
fn offset_out_of_range_never_reaches_the_group() {
    let world = World::new(&[("t", 1)]);
    world.numbers("t", 0, 0..5);
    let table = world.table(&[
        ("topic", "t"),
        ("properties.group.id", "g"),
        ("scan.startup.mode", "specific-offsets"),
        ("scan.startup.specific-offsets", "partition:0,offset:42"),
    ]);
    let mut source = table.open(0, 1, &[]).expect("opens");
    // The partition is assigned, and the first checkpoint comes before the broker has answered.
    let deadline = Instant::now() + PATIENCE;
    while !matches!(source.poll(&[]).expect("nothing is wrong yet"), PollResult::Opened(_)) {
        assert!(Instant::now() < deadline, "the partition does not open");
    }
    source.snapshot(Epoch(1)).expect("a position");
    source.on_checkpoint_complete(Epoch(1)).expect("taken");
    let error = read(source.as_mut(), |_| false).expect_err("nothing lies there").message;
    assert!(error.contains("offset 42 is out of range"), "{error}");
    drop(source);
    assert_eq!(world.committed("t", "g"), rdkafka::Offset::Invalid);
}

#[test]
fn startup_and_bounds_by_offsets_are_kept_exactly() {
    let world = World::new(&[("t", 2)]);
    world.numbers("t", 0, 0..100);
    world.numbers("t", 1, 100..200);
    let table = world.table(&[
        ("topic", "t"),
        ("scan.startup.mode", "specific-offsets"),
        ("scan.startup.specific-offsets", "partition:0,offset:42"),
        ("scan.bounded.mode", "specific-offsets"),
        ("scan.bounded.specific-offsets", "partition:0,offset:50;partition:1,offset:3"),
    ]);
    let mut source = table.open(0, 1, &[]).expect("opens");
    let found = sorted(numbers(&read(source.as_mut(), |_| false).expect("reads").0));
    assert_eq!(found, [(42..50).collect::<Vec<i64>>(), (100..103).collect()].concat());
}

/// A copy of a position in which `from` is replaced by `to`.
fn changed(blob: &[u8], from: &str, to: &str) -> Vec<u8> {
    let text = std::str::from_utf8(blob).expect("it is JSON");
    assert!(text.contains(from), "{text}");
    text.replace(from, to).into_bytes()
}

#[test]
fn recreated_topic_is_not_read_from_the_old_offset() {
    let old = World::new(&[("t", 1)]);
    old.numbers("t", 0, 0..100);
    let bounded = [("topic", "t"), ("scan.bounded.mode", "latest-offset")];
    let mut source = old.table(&bounded).open(0, 1, &[]).expect("opens");
    read(source.as_mut(), |_| false).expect("reads");
    let blob = source.position().expect("a position");
    // Simulate a recreated topic that has other records at the checkpointed offsets.
    let new = World::new(&[("t", 1)]);
    new.numbers("t", 0, 1000..1300);
    let mut source = new.table(&bounded).open(0, 1, std::slice::from_ref(&blob)).expect("opens");
    let error = read(source.as_mut(), |_| false).expect_err("another topic");
    assert!(error.message.contains("topic t has been deleted and recreated"), "{error}");
    let reset = [&bounded[..], &[("properties.auto.offset.reset", "earliest")]].concat();
    let mut source = new.table(&reset).open(0, 1, std::slice::from_ref(&blob)).expect("opens");
    assert_eq!(numbers(&read(source.as_mut(), |_| false).expect("reads").0), (1000..1300).collect::<Vec<_>>());
    // A checkpoint from a build without topic ids resumes at its offset.
    let text = String::from_utf8(blob).expect("it is JSON");
    let id = text.find(",\"topic_id\"").expect("it is kept");
    let without = format!("{}}}]}}", &text[..id]).replace(",\"end\":100", "");
    let mut source = new.table(&bounded).open(0, 1, &[without.into_bytes()]).expect("opens");
    assert_eq!(numbers(&read(source.as_mut(), |_| false).expect("reads").0), (1100..1300).collect::<Vec<_>>());
}

#[test]
fn records_that_were_read_and_are_lost_since_are_noticed_after_a_restart() {
    let world = World::new(&[("t", 1)]);
    world.numbers("t", 0, 0..10);
    let table = world.table(&[("topic", "t"), ("scan.bounded.mode", "latest-offset")]);
    let mut source = table.open(0, 1, &[]).expect("opens");
    read(source.as_mut(), |_| false).expect("reads");
    let blob = source.position().expect("a position");
    // Simulate log truncation: the new leader writes from offset 10 on, but the checkpoint has read up to offset 15
    // from the old one.
    world.cluster.partition_leader("t", 0, Some(1)).expect("elected");
    world.numbers("t", 0, 10..30);
    let blob = changed(&changed(&blob, "\"next\":10", "\"next\":15"), "\"end\":10", "\"end\":30");
    let mut source = table.open(0, 1, std::slice::from_ref(&blob)).expect("opens");
    let error = read(source.as_mut(), |_| false).expect_err("five records are others now");
    assert!(error.message.contains("records before offset 15 have been lost and replaced by others"), "{error}");
    let reset = [("topic", "t"), ("scan.bounded.mode", "latest-offset"), ("properties.auto.offset.reset", "earliest")];
    let mut source = world.table(&reset).open(0, 1, &[blob]).expect("opens");
    assert_eq!(numbers(&read(source.as_mut(), |_| false).expect("reads").0), (10..30).collect::<Vec<_>>());
}
