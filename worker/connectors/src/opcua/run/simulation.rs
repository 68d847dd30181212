//! Runs the subscription's rules against a model server, with seeded crashes between any two steps of the driver.

mod server;

use super::binary::BinaryReader;
use super::record::{GapCause, ReadingRecord};
use super::response::PublishedMessage;
use super::services::format_value;
use super::stored::StoredSubscription;
use super::subscription::{Action, Event, OUTAGE_MS, RereadValues, SubscriptionMachine};
use opcua_types::StatusCode;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use server::{ModelServer, NODES, encode_counter};
use std::collections::VecDeque;

const STEP_MS: u64 = 100;
const START_MS: i64 = 1_000_000_000;
const SEEDS: u64 = 150;
/// The probability that each node changes in a step.
const CHANGE_RATES: [f64; NODES] = [0.9, 0.3, 0.004];

struct SimulatedSource {
    rng: SmallRng,
    server: ModelServer,
    machine: SubscriptionMachine,
    /// What survives a crash.
    file: StoredSubscription,
    log: Vec<ReadingRecord>,
    in_flight: VecDeque<Result<PublishedMessage, StatusCode>>,
    uptime_ms: u64,
    /// The steps until the next connection. None: there is one.
    offline_steps: Option<u64>,
    fault_rate: f64,
}

impl SimulatedSource {
    fn start(seed: u64, queue_size: usize) -> SimulatedSource {
        SimulatedSource::start_with_parts(seed, queue_size, 1)
    }

    fn start_with_parts(seed: u64, queue_size: usize, parts: usize) -> SimulatedSource {
        let mut source = SimulatedSource {
            rng: SmallRng::seed_from_u64(seed),
            server: ModelServer { now_ms: START_MS, queue_size, parts, ..ModelServer::default() },
            machine: SubscriptionMachine::new(Default::default(), Default::default(), 0),
            file: StoredSubscription::default(),
            log: Vec::new(),
            in_flight: VecDeque::new(),
            uptime_ms: 0,
            offline_steps: Some(0),
            fault_rate: 0.0,
        };
        source.settle();
        source
    }

    /// Makes the sequence numbers wrap soon.
    fn age_subscription(&mut self) {
        for (part, subscription) in self.server.subscriptions.iter_mut().enumerate() {
            subscription.next_sequence = u32::MAX - self.rng.random_range(0..60);
            self.log.last_mut().unwrap().resume.next_sequences[part] = subscription.next_sequence;
        }
        self.crash();
    }

    fn disconnect(&mut self, steps: u64) {
        self.in_flight.clear();
        self.offline_steps = Some(steps);
        self.machine.step(Event::Disconnected, self.uptime_ms);
    }

    fn crash(&mut self) {
        self.machine = SubscriptionMachine::new(self.file.clone(), self.log.last().unwrap().resume.clone(), 0);
        self.uptime_ms = 0;
        let steps = self.rng.random_range(0..40);
        self.disconnect(steps);
    }

    /// None: the process has crashed here.
    fn survive(&mut self) -> Option<()> {
        let is_crash = self.rng.random_bool(self.fault_rate);
        if is_crash {
            self.crash();
        }
        (!is_crash).then_some(())
    }

    fn handle_event(&mut self, event: Event) -> Option<()> {
        let output = self.machine.step(event, self.uptime_ms);
        for record in output.records {
            self.survive()?;
            self.log.push(record);
        }

        let mut responses = Vec::new();
        for request in output.requests {
            self.survive()?;
            responses.extend(self.send_request(request));
        }
        assert!(responses.len() <= 1);
        self.handle_event(responses.pop()?)
    }

    fn send_request(&mut self, request: Action) -> Option<Event> {
        let server_ms = self.server.now_ms;
        match request {
            Action::Subscribe => {
                self.file = self.server.subscribe();
                return Some(Event::Subscribed { subscription: self.file.clone(), server_ms });
            }
            Action::Transfer => return Some(Event::Transferred(self.server.list_available())),
            Action::Republish(message) => return Some(Event::Republished(self.server.republish(message))),
            Action::Reread(nodes) => {
                let values = nodes.into_iter().map(|node| (node, encode_counter(self.server.counters[node]))).collect();
                return Some(Event::Reread(RereadValues { values, server_ms }));
            }
            Action::Probe => return self.in_flight.is_empty().then_some(Event::Probed),
            Action::Publish(acknowledged) => self.server.accept_request(&acknowledged),
            Action::ReplaceSession => self.disconnect(1),
            Action::Delete(_) | Action::Reconnect(_) => panic!("the model gives no reason for {request:?}"),
        }
        None
    }

    fn advance_time(&mut self) {
        self.uptime_ms += STEP_MS;
        self.server.now_ms += STEP_MS as i64;
        self.in_flight.extend(std::iter::from_fn(|| self.server.publish()));

        if let Some(steps) = self.offline_steps {
            self.in_flight.clear();
            self.offline_steps = steps.checked_sub(1);
            if steps == 0 {
                self.server.waiting_requests = 0;
                let is_same_session = self.rng.random();
                self.handle_event(Event::Connected { server: self.server.run, is_same_session });
            }
        }
        while self.rng.random_bool(0.7)
            && let Some(response) = self.in_flight.pop_front()
        {
            let is_damaged = self.rng.random_bool(self.fault_rate);
            self.handle_event(Event::Published(if is_damaged { Err(StatusCode::BadDecodingError) } else { response }));
        }
        self.handle_event(Event::Tick);
    }

    fn run_with_faults(&mut self, steps: usize) {
        self.fault_rate = 0.01;
        for _ in 0..steps {
            for (node, rate) in CHANGE_RATES.into_iter().enumerate() {
                if self.rng.random_bool(rate) {
                    self.server.increment_counter(node);
                }
            }
            if self.offline_steps.is_none() && self.rng.random_bool(self.fault_rate) {
                self.disconnect(10);
            }
            self.advance_time();
        }
    }

    fn damage_server(&mut self) {
        let part = self.rng.random_range(0..self.server.parts);
        let Some(subscription) = self.server.subscriptions.get_mut(part) else { return };
        match self.rng.random_range(0..6) {
            0 => subscription.is_silent = true,
            1 => self.server.subscriptions.clear(),
            2 => {
                self.server.run += 1;
                self.server.subscriptions.clear();
                self.disconnect(20);
            }
            3 => self.disconnect(OUTAGE_MS / STEP_MS + 10),
            _ => {
                subscription.unacknowledged.clear();
                self.disconnect(0);
            }
        }
    }

    fn settle(&mut self) {
        self.fault_rate = 0.0;
        // A silent part beside working ones is noticed only after the time of an outage.
        let steps = if self.server.parts > 1 { 150 + 2 * OUTAGE_MS / STEP_MS } else { 150 };
        (0..self.offline_steps.unwrap_or(0) + steps).for_each(|_| self.advance_time());
    }

    /// The time of each row of a node, and its counter or bad status.
    fn list_rows(&self, node: usize) -> Vec<(i64, Result<u32, StatusCode>)> {
        let readings = self.log.iter().flat_map(|record| &record.readings).filter(|reading| reading.node == node);
        let rows = readings.map(|reading| {
            let status = BinaryReader::new(&reading.value).read_data_value().unwrap().status;
            (reading.time_ms, format_value(&reading.value).parse().map_err(|_| status))
        });
        rows.collect()
    }

    fn list_values(&self, node: usize) -> Vec<Result<u32, StatusCode>> {
        self.list_rows(node).into_iter().map(|(_, value)| value).collect()
    }

    fn list_gaps(&self) -> Vec<GapCause> {
        self.log.iter().filter_map(|record| Some(record.gaps?.0)).collect()
    }

    fn assert_no_row_is_late(&self, seed: u64) {
        let mut watermark = START_MS;
        for record in &self.log {
            for reading in &record.readings {
                assert!(
                    reading.time_ms + STEP_MS as i64 >= watermark,
                    "seed {seed}: {reading:?} is before {watermark}"
                );
                watermark = watermark.max(reading.time_ms.min(record.resume.complete_ms));
            }
        }
    }

    fn assert_gaps_are_reported(&self, node: usize, seed: u64) {
        let mut last = 0;
        let mut is_ended = false;
        let mut has_gap = false;
        for record in &self.log {
            has_gap |= record.gaps.is_some();
            for reading in record.readings.iter().filter(|reading| reading.node == node) {
                let Ok(counter) = format_value(&reading.value).parse::<u32>() else {
                    is_ended = true;
                    continue;
                };
                assert!(counter >= last, "seed {seed}: {counter} follows {last}");
                assert!(counter <= last + 1 || is_ended && has_gap, "seed {seed}: a silent gap before {counter}");
                last = counter;
                is_ended = false;
                has_gap = false;
            }
        }
        assert!(last == self.server.counters[node] && !is_ended, "seed {seed}: node {node} lacks its current value");
    }
}

#[test]
fn every_change_is_logged_once_across_crashes_and_wrapping_numbers() {
    for seed in 0..SEEDS {
        let mut source = SimulatedSource::start_with_parts(seed, 10_000, 1 + seed as usize % NODES);
        source.age_subscription();
        source.run_with_faults(600);
        source.settle();

        for node in 0..NODES {
            assert_eq!(
                source.list_values(node),
                Vec::from_iter((0..=source.server.counters[node]).map(Ok)),
                "seed {seed}"
            );
        }
        assert_eq!(source.list_gaps(), [], "seed {seed}");
        let available = source.server.list_available().unwrap().concat();
        assert!(available.is_empty(), "seed {seed}: all messages are acknowledged");
        source.assert_no_row_is_late(seed);
    }
}

#[test]
fn every_loss_is_reported_and_ends_the_last_value() {
    let mut causes = Vec::new();
    for seed in 0..SEEDS {
        let mut source =
            SimulatedSource::start_with_parts(seed, [5, 10_000][seed as usize % 2], 1 + seed as usize % NODES);
        source.age_subscription();
        for _ in 0..8 {
            source.run_with_faults(120);
            source.damage_server();
        }
        source.settle();

        (0..NODES).for_each(|node| source.assert_gaps_are_reported(node, seed));
        source.assert_no_row_is_late(seed);
        causes.extend(source.list_gaps());
    }

    for cause in [GapCause::Overflow, GapCause::MessageUnavailable, GapCause::SubscriptionLost, GapCause::Silence] {
        assert!(causes.contains(&cause), "no seed has led to {cause:?}");
    }
}

#[test]
fn outage_ends_values_before_the_backlog_and_unchanged_nodes_are_reread() {
    let mut source = SimulatedSource::start(1, 10);
    source.disconnect(OUTAGE_MS / STEP_MS + 10);
    source.server.increment_counter(0);
    source.settle();

    assert_eq!(source.list_values(0), [Ok(0), Err(StatusCode::BadNoCommunication), Ok(1)]);
    assert_eq!(source.list_values(1), [Ok(0), Err(StatusCode::BadNoCommunication), Ok(0)]);
    assert!(source.list_rows(0).is_sorted_by(|earlier, later| earlier.0 < later.0));
    assert_eq!(source.list_gaps(), []);
}

#[test]
fn interruption_without_a_queue_is_a_gap() {
    let mut source = SimulatedSource::start(1, 1);
    source.disconnect(5);
    source.settle();

    assert_eq!(source.list_gaps(), [GapCause::NoQueue]);
}

#[test]
fn another_worker_ends_the_values_of_the_checkpoint() {
    let mut source = SimulatedSource::start(1, 10);
    source.crash();
    source.machine.record_worker_change(START_MS + 5_000);
    source.settle();

    assert_eq!(source.list_gaps(), [GapCause::WorkerChanged]);
    assert_eq!(source.list_rows(0)[1], (START_MS + 5_001, Err(StatusCode::BadDataLost)));
    assert_eq!(source.server.created, 2);
}

#[test]
fn times_follow_a_clock_that_is_set_back() {
    let mut source = SimulatedSource::start(1, 10);
    source.server.now_ms = 5_000;
    source.settle();
    let changed_ms = source.server.now_ms;
    source.server.increment_counter(0);
    source.settle();

    assert_eq!(source.list_rows(0)[1], (changed_ms, Ok(1)));
}

#[test]
fn changes_of_another_subscription_are_never_rows() {
    let mut source = SimulatedSource::start(1, 10);
    source.server.counters[0] = 7;
    source.server.subscribe();
    source.server.subscriptions[0].next_sequence = 2;
    let mut published = source.server.publish().unwrap().unwrap();
    assert_eq!(source.machine.step(Event::Published(Ok(published.clone())), 0).requests, [Action::Delete(20)]);

    published.subscription = source.file.id;
    source.handle_event(Event::Published(Ok(published)));
    assert_eq!(source.list_values(0), [Ok(0), Err(StatusCode::BadDataLost)]);
}

#[test]
fn recovery_that_always_breaks_the_connection_is_abandoned() {
    let mut source = SimulatedSource::start(1, 10);
    let subscribes = (0..20).any(|_| {
        source.disconnect(0);
        let output = source.machine.step(Event::Connected { server: 0, is_same_session: false }, 0);
        output.requests == [Action::Subscribe] && output.records[0].gaps.is_some()
    });
    assert!(subscribes);
}

#[test]
fn interrupted_addition_of_nodes_replaces_the_subscription() {
    let mut source = SimulatedSource::start(1, 10);
    source.file.is_being_extended = true;
    source.crash();
    source.settle();

    assert_eq!((source.list_gaps(), source.server.created), (vec![GapCause::SelectionChanged], 2));
}
