//! Tests of what the source reports when it cannot start, or when brokers are unreachable.

use super::*;

#[test]
fn startup_errors_are_reported_clearly() {
    let world = World::new(&[("t", 1)]);
    world.numbers("t", 0, 0..5);
    let quick = ("properties.default.api.timeout.ms", "1500");
    let bounded = ("scan.bounded.mode", "latest-offset");
    let failure = |options: &[(&str, &str)]| {
        let table = world.table(options);
        let mut source = table.open(0, 1, &[]).expect("opens");
        read(source.as_mut(), |_| false).expect_err("it cannot start").message
    };
    let error = failure(&[("topic", "t"), ("properties.bootstrap.servers", "127.0.0.1:1"), quick]);
    assert!(error.starts_with("table \"t\": topic \"t\": no broker of 127.0.0.1:1 answered: "), "{error}");
    let error = failure(&[("topic-pattern", "x.*"), bounded]);
    assert!(error.contains("matches 'topic-pattern' 'x.*'"), "{error}");
    let error = failure(&[("topic", "t"), ("properties.group.id", "nobody"), ("scan.startup.mode", "group-offsets")]);
    assert!(error.contains("group \"nobody\" has committed no offset of topic t partition 0; set"), "{error}");
    let error = failure(&[
        ("topic", "t"),
        ("scan.startup.mode", "specific-offsets"),
        ("scan.startup.specific-offsets", "partition:0,offset:42"),
    ]);
    assert!(
        error.contains("topic t partition 0: offset 42 is out of range, the partition has offsets 0 to 4"),
        "{error}"
    );
}

#[test]
fn unreachable_brokers_are_reported_until_one_answers_without_new_records() {
    let world = World::new(&[("t", 1)]);
    world.numbers("t", 0, 0..1);
    let table = world.table(&[("topic", "t")]);
    let mut source = table.open(0, 1, &[]).expect("opens");
    read(source.as_mut(), |batches| count(batches) == 1).expect("reads");
    let stall_reason = || table.stall_reasons.most_severe();
    assert_eq!(stall_reason(), None);
    world.cluster.broker_down(1).expect("the mock obeys");
    read(source.as_mut(), |_| stall_reason().is_some()).expect("it waits");
    let expected = format!("Kafka: topic \"t\": no broker of {} answered", world.cluster.bootstrap_servers());
    assert!(stall_reason().expect("as before").what.starts_with(&expected), "{:?}", stall_reason());
    world.cluster.broker_up(1).expect("the mock obeys");
    read(source.as_mut(), |_| stall_reason().is_none()).expect("the source resumes");
}

#[test]
fn leaderless_partition_stalls_only_its_readers() {
    for (topics, is_read) in [(("topic", "t;u"), true), (("topic-pattern", "t"), false)] {
        let world = World::new(&[("t", 1), ("u", 1)]);
        world.numbers("t", 0, 0..1);
        let table = world.table(&[topics]);
        let mut source = table.open(0, 1, &[]).expect("opens");
        read(source.as_mut(), |batches| count(batches) == 1).expect("reads");
        let stall_reason = || table.stall_reasons.most_severe().map(|stall| stall.what);
        world.cluster.partition_leader("u", 0, None).expect("the mock obeys");
        world.cluster.broker_down(1).expect("the mock obeys");
        read(source.as_mut(), |_| stall_reason().is_some()).expect("it waits");
        world.cluster.broker_up(1).expect("the mock obeys");
        let expected = is_read.then_some("Kafka: topic \"u\": the broker of partition 0 is unreachable");
        read(source.as_mut(), |_| stall_reason().as_deref() == expected).expect("the source resumes");
    }
}
