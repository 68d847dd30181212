//! Stall reasons: what blocks a subtask while its job runs, such as an unreachable server, a full disk or a full log.
//! The connector's threads report them, even while the task itself is blocked.

use crate::secrets::SecretResolver;
use crate::sync::lock;
use ef_proto::rpc::{SubtaskStall, SubtaskStallKind};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

/// A stall that returns within this time counts as uninterrupted: a server may accept a connection and close it at once.
const GONE_MS: u64 = 1_000;

/// Maximum number of characters in a reported message.
const TEXT_MAX: usize = 300;

/// A function that returns the current time in milliseconds.
type Clock = Arc<dyn Fn() -> i64 + Send + Sync>;

/// The reasons why one subtask is currently blocked, such as an unreachable server or a full disk. Clones share them.
#[derive(Clone, Default)]
pub struct StallReasons(Arc<Shared>);

/// The state that all reporters of one subtask's stalls share.
#[derive(Default)]
struct Shared {
    /// The clock for the start and end times of stalls. None: all times are 0, as in tests of connectors.
    clock: Option<Clock>,
    secrets: SecretResolver,
    known: Mutex<ReportedStalls>,
}

/// The reasons that have been reported for a subtask being blocked, by reporter.
#[derive(Default)]
struct ReportedStalls {
    next: u64,
    /// The reported stall reasons, by reporter.
    met: BTreeMap<u64, ReportedStall>,
}

/// One reported reason why a subtask is blocked, and when it ended.
struct ReportedStall {
    obstacle: SubtaskStall,
    /// When the stall ended. None: it still lasts.
    gone_ms: Option<u64>,
}

/// Reports when one server, log or disk stalls a subtask. Dropping it clears its stall reason.
#[derive(Default)]
pub struct StallReporter {
    stall_reasons: StallReasons,
    number: u64,
    /// Whether a stall is currently reported. It lets a caller that clears the stall reason with each row skip the lock.
    is_met: AtomicBool,
    is_state_store: bool,
}

impl StallReasons {
    /// No message shows a value that `secrets` has read.
    pub fn new(clock: Clock, secrets: SecretResolver) -> StallReasons {
        StallReasons(Arc::new(Shared { clock: Some(clock), secrets, known: Mutex::default() }))
    }

    /// Hides the subtask's secrets in another message than a stall reason.
    pub(super) fn hide_secrets(&self, message: &mut String) {
        self.0.secrets.hide_in_place(message);
    }

    fn now_ms(&self) -> u64 {
        self.0.clock.as_ref().map_or(0, |clock| clock().max(0) as u64)
    }

    pub fn reporter(&self) -> StallReporter {
        let mut known = lock(&self.0.known);
        known.next += 1;
        StallReporter {
            stall_reasons: self.clone(),
            number: known.next,
            is_met: AtomicBool::new(false),
            is_state_store: false,
        }
    }

    /// A reporter for stalls caused by the operator's state store. They are marked as such, because their remedy
    /// differs from that for a connector's server.
    pub fn state_store_reporter(&self) -> StallReporter {
        let mut reporter = self.reporter();
        reporter.is_state_store = true;
        reporter
    }

    /// The most severe stall reason, and of equally severe ones the oldest.
    pub fn most_severe(&self) -> Option<SubtaskStall> {
        let known = lock(&self.0.known);
        let there = known.met.values().filter(|met| met.gone_ms.is_none()).map(|met| &met.obstacle);
        there.min_by_key(|obstacle| (obstacle.kind, obstacle.since_ms)).cloned()
    }
}

impl StallReporter {
    /// Reports a stall reason, and may be called repeatedly while it lasts. `what` must be understandable to a user who
    /// only knows the table. A message that differs only in its numbers does not count as a change.
    pub fn report_stall(&self, kind: SubtaskStallKind, what: impl Into<String>) {
        let now_ms = self.stall_reasons.now_ms();
        let mut what = what.into();
        self.stall_reasons.hide_secrets(&mut what);
        let what = tidy(&what);
        let mut known = lock(&self.stall_reasons.0.known);
        self.is_met.store(true, Ordering::Relaxed);

        let same = known.met.get_mut(&self.number).filter(|met| {
            let lasts = met.gone_ms.is_none_or(|gone_ms| now_ms.saturating_sub(gone_ms) < GONE_MS);
            met.obstacle.kind == kind && lasts
        });
        let Some(met) = same else {
            let obstacle = SubtaskStall { kind, what, since_ms: now_ms, is_state_store: self.is_state_store };
            known.met.insert(self.number, ReportedStall { obstacle, gone_ms: None });
            return;
        };

        met.gone_ms = None;
        if without_digits(&met.obstacle.what).ne(without_digits(&what)) {
            met.obstacle.what = what;
        }
    }

    /// Ends the stall at once, so that the next one is reported with its own numbers.
    pub fn forget(&self) {
        lock(&self.stall_reasons.0.known).met.remove(&self.number);
    }

    pub fn is_met(&self) -> bool {
        self.is_met.load(Ordering::Relaxed)
    }

    pub fn clear(&self) {
        if !self.is_met.swap(false, Ordering::Relaxed) {
            return;
        }
        let now_ms = self.stall_reasons.now_ms();
        if let Some(met) = lock(&self.stall_reasons.0.known).met.get_mut(&self.number) {
            met.gone_ms = Some(now_ms);
        }
    }
}

impl Drop for StallReporter {
    fn drop(&mut self) {
        lock(&self.stall_reasons.0.known).met.remove(&self.number);
    }
}

/// Phrases to remove, which libraries put before the cause.
const NOISE: [&str; 3] = ["error sending request: ", "client error (Connect): ", "tcp connect error: "];

/// Parentheses to remove: the system's error numbers, and durations from Kafka's client.
const ASIDES: [&str; 2] = [" (os error ", " (after "];

/// The first line of the message, truncated, and without the prefixes and error numbers that libraries add.
fn tidy(what: &str) -> String {
    let mut text = what.lines().next().unwrap_or_default().to_string();
    for noise in NOISE {
        text = text.replace(noise, "");
    }

    for aside in ASIDES {
        while let Some(from) = text.find(aside) {
            let mut open = 0;
            let closes = |(_, c): &(usize, char)| {
                open += i32::from(*c == '(') - i32::from(*c == ')');
                *c == ')' && open == 0
            };
            let to = text[from..].char_indices().find(closes).map_or(text.len(), |(length, _)| from + length + 1);
            text.replace_range(from..to, "");
        }
    }

    let last = text.char_indices().nth(TEXT_MAX - 1);
    match last.filter(|(at, last)| at + last.len_utf8() < text.len()) {
        Some((at, _)) => format!("{}…", &text[..at]),
        None => text,
    }
}

fn without_digits(text: &str) -> impl Iterator<Item = char> {
    text.chars().filter(|c| !c.is_ascii_digit())
}

impl fmt::Debug for StallReasons {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Obstacles").field(&self.most_severe()).finish()
    }
}

impl fmt::Debug for StallReporter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Reporter").field(&self.stall_reasons).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use SubtaskStallKind::{Disk, Room, Server};
    use std::sync::atomic::AtomicI64;

    fn stall_reasons() -> (StallReasons, Arc<AtomicI64>) {
        let now_ms = Arc::new(AtomicI64::new(1_000));
        let clock = now_ms.clone();
        let secrets = SecretResolver::default();
        let stall_reasons = StallReasons::new(Arc::new(move || clock.load(Ordering::Relaxed)), secrets.clone());
        secrets.add_hidden_value("hunter2");
        (stall_reasons, now_ms)
    }

    fn said(stall_reasons: &StallReasons) -> Option<(SubtaskStallKind, String, u64)> {
        stall_reasons.most_severe().map(|SubtaskStall { kind, what, since_ms, .. }| (kind, what, since_ms))
    }

    #[test]
    fn stall_dates_from_its_first_report_and_ignores_changed_numbers() {
        let (stall_reasons, now_ms) = stall_reasons();
        let server = stall_reasons.reporter();
        assert_eq!(said(&stall_reasons), None);
        server.report_stall(Server, "broker b:1: no answer in 100 ms");
        now_ms.store(5_000, Ordering::Relaxed);
        server.report_stall(Server, "broker b:1: no answer in 250 ms");
        assert_eq!(said(&stall_reasons), Some((Server, "broker b:1: no answer in 100 ms".into(), 1_000)));
        server.report_stall(Server, "broker hunter2:1: refused");
        assert_eq!(said(&stall_reasons), Some((Server, "broker ***:1: refused".into(), 1_000)));
        server.report_stall(Room, "its log is full");
        assert_eq!(said(&stall_reasons), Some((Room, "its log is full".into(), 5_000)));
        server.clear();
        assert_eq!(said(&stall_reasons), None);
    }

    #[test]
    fn stall_that_returns_at_once_is_uninterrupted() {
        let (stall_reasons, now_ms) = stall_reasons();
        let server = stall_reasons.reporter();
        server.report_stall(Server, "hung up");
        for (away_ms, since_ms) in [(999, 1_000), (1_000, 2_999)] {
            server.clear();
            assert_eq!(said(&stall_reasons), None);
            now_ms.fetch_add(away_ms, Ordering::Relaxed);
            server.report_stall(Server, "hung up");
            assert_eq!(said(&stall_reasons), Some((Server, "hung up".into(), since_ms)));
        }
    }

    #[test]
    fn reporters_are_independent_and_the_worst_reason_wins() {
        let (stall_reasons, now_ms) = stall_reasons();
        let [one, other, disk] = [(); 3].map(|()| stall_reasons.reporter());
        one.report_stall(Server, "one");
        now_ms.store(2_000, Ordering::Relaxed);
        other.report_stall(Server, "other");
        assert_eq!(said(&stall_reasons).expect("the older one").1, "one");
        disk.report_stall(Disk, "full");
        assert_eq!(said(&stall_reasons).expect("the disk").1, "full");
        disk.clear();
        one.clear();
        assert_eq!(said(&stall_reasons).expect("this one is still away").1, "other");
        drop(other);
        assert_eq!(said(&stall_reasons), None);
    }

    #[test]
    fn message_is_one_readable_line() {
        for (what, expected) in [
            ("broker b: Connection refused (os error 111)", "broker b: Connection refused"),
            ("a (os error 1): b (os error 2)", "a: b"),
            ("503: busy\nstack trace", "503: busy"),
            (
                "POST 'http://a': error sending request: client error (Connect): tcp connect error: refused",
                "POST 'http://a': refused",
            ),
            (
                "b:1 failed: refused (after 0ms in state CONNECT, 1 identical error(s) suppressed)",
                "b:1 failed: refused",
            ),
            ("", ""),
        ] {
            assert_eq!(tidy(what), expected);
        }
        let long = tidy(&"ä".repeat(400));
        assert_eq!((long.chars().count(), long.chars().last()), (TEXT_MAX, Some('…')));
        assert_eq!(tidy(&"ä".repeat(TEXT_MAX)).chars().last(), Some('ä'));
    }
}
