//! Keeps a late RTU response from being taken for that of a later request. No I/O and no clock.
//!
//! An RTU response names its unit and its function, but not its request, and it may come any time after its timeout. A
//! unit responds in order, though. So after a request without a valid response, the unit's responses are not used until
//! one has a function that no unanswered request had. For that, a *barrier* reads one address of another kind. An
//! exception is as good as a value, because it names its function too.
//!
//! Some devices ignore a function that they lack. Such a device counts as caught up when it has responded to three
//! requests in time, and has then been silent for two timeouts.

use super::record::ReadFailure;
use crate::modbus::address::{AddressRange, RegisterKind};

/// The kinds that a barrier reads, the most widely supported first.
const BARRIER_KINDS: [RegisterKind; 4] =
    [RegisterKind::Holding, RegisterKind::Input, RegisterKind::Coil, RegisterKind::Discrete];

/// A device that lags behind cannot respond to this many requests in a row, after the one that has shown it alive.
const CONFIRMATIONS: u32 = 2;

pub type ReadOutcome = Result<Vec<u16>, ReadFailure>;

/// The functions of the requests that one unit may still respond to.
#[derive(Default)]
pub struct UnansweredRequests(Vec<RegisterKind>);

/// What the connection does next.
#[derive(Debug, PartialEq)]
pub enum Action {
    /// The event is the outcome.
    Send(AddressRange),
    /// Listens for two timeouts. The event is `Ok` if nothing has arrived.
    AwaitSilence,
    Finish(ReadOutcome),
}

#[derive(Clone, Copy)]
enum Phase {
    /// The response can only be that of this request.
    Trusted,
    /// The response only shows that the unit is alive.
    Probing,
    Barrier,
    Confirming {
        remaining: u32,
    },
    Listening,
}

/// One read from a unit, with the requests that it takes to trust the response.
pub struct RtuRead<'a> {
    unanswered: &'a mut Vec<RegisterKind>,
    range: AddressRange,
    phase: Phase,
}

impl<'a> RtuRead<'a> {
    pub fn begin(unanswered: &'a mut UnansweredRequests, range: AddressRange) -> (RtuRead<'a>, Action) {
        let phase = if unanswered.0.contains(&range.kind) { Phase::Probing } else { Phase::Trusted };
        let mut read = RtuRead { unanswered: &mut unanswered.0, range, phase };
        let action = read.send(phase, range);
        (read, action)
    }

    pub fn step(&mut self, outcome: ReadOutcome) -> Action {
        let has_responded = matches!(outcome, Ok(_) | Err(ReadFailure::Exception(_)));
        match self.phase {
            Phase::Trusted if has_responded => {
                self.unanswered.clear();
                Action::Finish(outcome)
            }
            Phase::Probing if has_responded => {
                match BARRIER_KINDS.into_iter().find(|kind| !self.unanswered.contains(kind)) {
                    Some(kind) => self.send(Phase::Barrier, AddressRange { kind, count: 1, ..self.range }),
                    None => self.send(Phase::Confirming { remaining: CONFIRMATIONS }, self.range),
                }
            }
            Phase::Barrier if outcome == Err(ReadFailure::Timeout) => {
                self.send(Phase::Confirming { remaining: CONFIRMATIONS }, self.range)
            }
            Phase::Confirming { remaining: 1 } if has_responded => {
                self.phase = Phase::Listening;
                Action::AwaitSilence
            }
            Phase::Confirming { remaining } if has_responded => {
                self.send(Phase::Confirming { remaining: remaining - 1 }, self.range)
            }
            Phase::Barrier | Phase::Listening if has_responded => {
                self.unanswered.clear();
                self.send(Phase::Trusted, self.range)
            }
            Phase::Trusted | Phase::Probing | Phase::Barrier | Phase::Confirming { .. } | Phase::Listening => {
                Action::Finish(outcome)
            }
        }
    }

    /// The read may be cancelled at any time, so a request counts as unanswered from before it is sent.
    fn send(&mut self, phase: Phase, range: AddressRange) -> Action {
        if !self.unanswered.contains(&range.kind) {
            self.unanswered.push(range.kind);
        }
        self.phase = phase;
        Action::Send(range)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::VecDeque;

    const TIMEOUT_MS: u64 = 1_000;

    /// A device that handles one request at a time, behind a connection like the real one. A register has its address.
    struct Line {
        now_ms: u64,
        /// Each response with the time of its arrival.
        responses: VecDeque<(u64, AddressRange)>,
        requests: usize,
        /// By the number of the request. None: it is lost.
        latency_ms: Box<dyn Fn(usize) -> Option<u64>>,
        has_only_holding_registers: bool,
    }

    impl Line {
        fn new(has_only_holding_registers: bool, latency_ms: impl Fn(usize) -> Option<u64> + 'static) -> Line {
            let latency_ms = Box::new(latency_ms);
            Line { now_ms: 0, responses: VecDeque::new(), requests: 0, latency_ms, has_only_holding_registers }
        }

        /// Returns whether input was discarded.
        fn wait(&mut self, timeouts: u64) -> bool {
            self.now_ms += timeouts * TIMEOUT_MS;
            let count = self.responses.len();
            self.responses.retain(|(arrival_ms, _)| *arrival_ms > self.now_ms);
            self.responses.len() < count
        }

        fn send(&mut self, range: AddressRange) -> ReadOutcome {
            let is_ignored = self.has_only_holding_registers && range.kind != RegisterKind::Holding;
            if let Some(latency_ms) = (self.latency_ms)(self.requests).filter(|_| !is_ignored) {
                let free_ms = self.responses.back().map_or(self.now_ms, |(arrival_ms, _)| *arrival_ms);
                self.responses.push_back((free_ms + latency_ms, range));
            }
            self.requests += 1;

            let deadline_ms = self.now_ms + TIMEOUT_MS;
            let failure = match self.responses.pop_front_if(|(arrival_ms, _)| *arrival_ms <= deadline_ms) {
                Some((arrival_ms, response)) if response.kind == range.kind => {
                    self.now_ms = arrival_ms;
                    return Ok(vec![response.start]);
                }
                Some(_) => ReadFailure::InvalidResponse,
                None => ReadFailure::Timeout,
            };
            self.wait(2);
            Err(failure)
        }

        /// Reads two addresses in turn, and returns which reads have succeeded.
        fn poll(&mut self, reads: usize) -> Vec<bool> {
            let mut unanswered = UnansweredRequests::default();
            let mut successes = Vec::new();
            for start in [10, 100].into_iter().cycle().take(reads) {
                let range = AddressRange { kind: RegisterKind::Holding, start, count: 1 };
                let (mut read, mut action) = RtuRead::begin(&mut unanswered, range);
                let outcome = loop {
                    action = read.step(match action {
                        Action::Send(range) => self.send(range),
                        Action::AwaitSilence if self.wait(2) => Err(ReadFailure::InvalidResponse),
                        Action::AwaitSilence => Ok(Vec::new()),
                        Action::Finish(outcome) => break outcome,
                    });
                };
                assert!(outcome.iter().all(|values| *values == [start]), "{outcome:?} for address {start}");
                successes.push(outcome.is_ok());
            }
            successes
        }
    }

    #[test]
    fn late_responses_never_fill_another_column() {
        for is_simple in [false, true] {
            for late_ms in (1_100..20_000).step_by(70) {
                for slow_requests in [1, 2, 5] {
                    let latency_ms =
                        move |number| Some(if (1..=slow_requests).contains(&number) { late_ms } else { 30 });
                    let successes = Line::new(is_simple, latency_ms).poll(120);
                    assert_eq!(successes[110..], [true; 10], "{is_simple} {late_ms} {slow_requests}");
                }
                Line::new(is_simple, move |number| Some(if number > 0 { late_ms } else { 30 })).poll(120);
            }
        }
    }

    #[test]
    fn lost_request_costs_one_reading_and_two_more_requests() {
        let mut line = Line::new(false, |number| (number != 1).then_some(30));
        assert_eq!((line.poll(4), line.requests), (vec![true, false, true, true], 6));
    }

    #[test]
    fn device_that_ignores_the_barrier_loses_no_further_reading() {
        let mut line = Line::new(true, |number| (number != 1).then_some(30));
        assert_eq!(line.poll(4), [true, false, true, true]);
    }
}
