//! Reads and writes through all coordinators are linearizable while the network is partitioned.
//!
//! A register is a set of tokens named `hKEY-VALUE`. Its only writer creates them in ascending order, and its value is the
//! highest one listed. One `efctl get tokens` therefore reads all registers.

use crate::full::cluster::coordinators::{isolate, network, scale};
use ef_tests::ctl::EfctlClient;
use ef_tests::group::{TestGroup, TestGroupOptions};
use ef_tests::linearizable::{NEVER, RegisterOperation, check};
use ef_tests::netns::NamespaceNetwork;
use ef_tests::seed::seed;
use ef_tests::{shared, wait};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

/// The registers of one round, each of which gives one history. Every round has one fault.
const REGISTERS: usize = 24;

/// A new cluster is started after this many rounds, to keep the list of tokens short.
const ROUNDS_PER_CLUSTER: usize = 6;

/// What the clients of one round share.
struct Round {
    number: usize,
    clock: AtomicU64,
    is_over: AtomicBool,
}

impl Round {
    fn now(&self) -> u64 {
        self.clock.fetch_add(1, SeqCst)
    }

    fn keys(&self) -> std::ops::Range<usize> {
        self.number * REGISTERS..(self.number + 1) * REGISTERS
    }

    /// Writes to every third register in turn.
    fn write(&self, ctl: &EfctlClient, member: usize) -> Vec<(usize, RegisterOperation)> {
        let write = |(value, key)| {
            let called = self.now();
            let done = ctl.efctl(&["token", "create", "--role", "viewer", "--name", &format!("h{key}-{value}")]);
            let returned = if done.code == Some(0) { self.now() } else { NEVER };
            (key, RegisterOperation { is_write: true, value, called, returned })
        };
        (1..)
            .zip(self.keys().skip(member).step_by(3).cycle())
            .take_while(|_| !self.is_over.load(SeqCst))
            .map(write)
            .collect()
    }

    fn read(&self, ctl: &EfctlClient) -> Vec<(usize, RegisterOperation)> {
        let mut reads = Vec::new();
        while !self.is_over.load(SeqCst) {
            let called = self.now();
            let Some(tokens) = ctl.try_json(&["get", "tokens"]) else { continue };
            let (returned, mut values) =
                (self.now(), self.keys().map(|key| (key, 0)).collect::<BTreeMap<usize, u64>>());
            let names = tokens.as_array().into_iter().flatten().filter_map(|token| token["name"].as_str());
            for (key, value) in names.filter_map(|name| name.strip_prefix('h')?.split_once('-')) {
                let value: u64 = value.parse().expect("a number");
                values.entry(key.parse().expect("a number")).and_modify(|highest| *highest = value.max(*highest));
            }
            reads.extend(
                values
                    .into_iter()
                    .map(|(key, value)| (key, RegisterOperation { is_write: false, value, called, returned })),
            );
        }
        reads
    }
}

fn partition(net: &NamespaceNetwork, leader: usize, kind: usize) {
    let [next, last] = [1, 2].map(|offset| (leader + offset) % 3);
    match kind % 6 {
        0 => isolate(net, leader),
        1 => [next, last].into_iter().for_each(|follower| net.cut_one_way(follower, leader)),
        2 => net.cut(leader, next),
        3 => [next, last].into_iter().for_each(|follower| net.lose(leader, follower, 40)),
        4 => [next, last].into_iter().for_each(|follower| net.reset(leader, follower)),
        _ => isolate(net, next),
    }
}

#[test]
fn histories_of_real_coordinators_are_linearizable_under_partitions() {
    let net = network();
    let (rounds, seed) = (scale("EDGEFLOW_HISTORIES", 2 * REGISTERS).div_ceil(REGISTERS), seed());
    let (mut random, mut acknowledged, mut unknown) = (SmallRng::seed_from_u64(seed), 0, 0);
    for first in (0..rounds).step_by(ROUNDS_PER_CLUSTER) {
        let work = tempfile::tempdir().expect("a temporary directory");
        let group = TestGroup::start(work.path(), TestGroupOptions::in_namespaces(&net));
        for number in first..rounds.min(first + ROUNDS_PER_CLUSTER) {
            let (leader, round) = (group.await_voters(3), &Round { number, clock: 1.into(), is_over: false.into() });
            let mut histories: BTreeMap<usize, Vec<RegisterOperation>> = BTreeMap::new();
            std::thread::scope(|scope| {
                let start = |client: usize| {
                    let ctl = group.members[client % 3].owner.clone();
                    scope.spawn(move || if client < 3 { round.write(&ctl, client) } else { round.read(&ctl) })
                };
                let clients: Vec<_> = (0..6).map(start).collect();
                wait::lasting(Duration::from_millis(random.random_range(300..800)));
                partition(&net, leader, number);
                wait::lasting(Duration::from_millis(random.random_range(1500..4000)));
                net.heal_all();
                wait::lasting(Duration::from_secs(1));
                round.is_over.store(true, SeqCst);
                let operations = clients.into_iter().flat_map(|client| client.join().expect("it does not panic"));
                operations.for_each(|(key, operation)| histories.entry(key).or_default().push(operation));
            });
            for (key, history) in histories {
                check(&history).unwrap_or_else(|anomaly| panic!("EDGEFLOW_SEED={seed}, register {key}: {anomaly}"));
                unknown += history.iter().filter(|it| it.returned == NEVER).count();
                acknowledged += history.iter().filter(|it| it.is_write && it.returned != NEVER).count();
            }
        }
    }
    assert!(acknowledged > 0);
    shared::say(&format!("{} histories: {acknowledged} acknowledged writes, {unknown} unknown", rounds * REGISTERS));
}
