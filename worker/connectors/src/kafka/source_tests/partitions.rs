//! Tests of which subtask reads which partitions, and how their records are batched.

use super::*;

#[test]
fn bounded_subtasks_read_each_partition_once_and_more_subtasks_than_partitions_end() {
    let world = World::new(&[("a", 3), ("b", 2)]);
    for (partition, (topic, at)) in [("a", 0), ("a", 1), ("a", 2), ("b", 0), ("b", 1)].into_iter().enumerate() {
        world.numbers(topic, at, partition as i64 * 1000..partition as i64 * 1000 + 700);
    }
    for parallelism in [1, 2, 7] {
        let table = world.table(&[("topic", "a;b"), ("scan.bounded.mode", "latest-offset")]);
        let mut all = Vec::new();
        for index in 0..parallelism {
            let mut source = table.open(index, parallelism, &[]).expect("opens");
            assert!(source.is_bounded());
            all.extend(numbers(&read(source.as_mut(), |_| false).expect("reads").0));
        }
        let expected: Vec<i64> = (0..5).flat_map(|p| p * 1000..p * 1000 + 700).collect();
        assert_eq!(sorted(all), expected, "{parallelism}");
    }
}

#[test]
fn new_topics_of_a_pattern_are_found_and_read_from_their_beginning() {
    let world = World::new(&[("in-1", 1), ("out-1", 1)]);
    world.numbers("in-1", 0, 0..10);
    world.numbers("out-1", 0, 900..910);
    let table = world.table(&[
        ("topic-pattern", "in-.*"),
        ("scan.startup.mode", "latest-offset"),
        ("scan.topic-partition-discovery.interval", "50 ms"),
    ]);
    let mut source = table.open(0, 1, &[]).expect("opens");
    let started = |source: &dyn Source| {
        String::from_utf8(source.position().expect("a position")).expect("text").contains("\"started\":true")
    };
    let deadline = Instant::now() + PATIENCE;
    while !started(source.as_ref()) {
        assert!(Instant::now() < deadline);
        source.poll(&[]).expect("polls");
    }
    world.cluster.create_topic("in-2", 1, 1).expect("a topic");
    world.numbers("in-2", 0, 100..110);
    world.numbers("in-1", 0, 10..20);
    let (batches, _) = read(source.as_mut(), |batches| count(batches) >= 20).expect("reads");
    assert_eq!(sorted(numbers(&batches)), [(10..20).collect::<Vec<i64>>(), (100..110).collect()].concat());
}

#[test]
fn subtask_without_partitions_reports_idle() {
    let world = World::new(&[("t", 1)]);
    let table = world.table(&[("topic", "t")]);
    let idle = (0..2).filter(|index| {
        let mut source = table.open(*index, 2, &[]).expect("opens");
        let deadline = Instant::now() + PATIENCE;
        loop {
            assert!(Instant::now() < deadline);
            match source.poll(&[]).expect("polls") {
                PollResult::Idle => return true,
                PollResult::Opened(0) => return false,
                _ => {}
            }
        }
    });
    assert_eq!(idle.count(), 1);
}

#[test]
fn batches_of_several_partitions_are_each_of_one_when_they_have_watermarks() {
    let world = World::new(&[("t", 3)]);
    (0..3).for_each(|p| world.numbers("t", p, p as i64 * 20_000..p as i64 * 20_000 + 20_000));
    for watermark in [false, true] {
        let mut table = world.table(&[("topic", "t"), ("scan.bounded.mode", "latest-offset")]);
        table.watermark = watermark;
        let mut source = table.open(0, 1, &[]).expect("opens");
        let (batches, _) = read(source.as_mut(), |_| false).expect("reads");
        for batch in batches.iter().filter(|_| watermark) {
            let of = numbers(std::slice::from_ref(batch));
            assert!(of.iter().all(|n| n / 20_000 == of[0] / 20_000), "{of:?}");
        }
        assert_eq!(sorted(numbers(&batches)), (0..60_000).collect::<Vec<_>>());
    }
}
