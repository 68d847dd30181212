//! The log lines that a site has not yet sent to its parent. The link may be metered, so repetitions are folded and the
//! rest has a daily budget. Lines that are left out are counted, and the count is sent. No I/O.

use ef_proto::wire::generated::control::SiteLogLine;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

/// The bytes of its own log that a site sends per day.
const DAILY_BYTES: usize = 256 << 10;
const DAY_MS: u64 = 86_400_000;
/// Repetitions of a line within this time are sent as one line.
const FOLD_MS: u64 = 10 * 60_000;
/// Maximum number of different lines whose repetitions are being counted.
const FOLDS_MAX: usize = 200;
/// Maximum number of unsent lines. The oldest are dropped first.
const LINES_MAX: usize = 2_000;
const BATCH_LINES: usize = 100;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogSpool {
    lines: VecDeque<SiteLogLine>,
    /// For each message without its digits: when it was last queued, and its latest repetition with their number.
    #[serde(skip)]
    folds: BTreeMap<String, (u64, SiteLogLine, u64)>,
    day: u64,
    spent_bytes: usize,
    omitted: u64,
}

impl LogSpool {
    /// Adds a line of this site's own log.
    pub fn add(&mut self, line: SiteLogLine) {
        let key: String = line.message.chars().filter(|c| !c.is_ascii_digit()).collect();
        if let Some((_, last, count)) = self.folds.get_mut(&key) {
            (*last, *count) = (line, *count + 1);
            return;
        }
        if self.folds.len() < FOLDS_MAX {
            self.folds.insert(key, (line.at_ms, line.clone(), 0));
        }
        self.spend(line);
    }

    /// Adds a line of a descendant, which has a budget of its own.
    pub fn relay(&mut self, line: SiteLogLine) {
        if self.lines.len() == LINES_MAX {
            self.lines.pop_front();
            self.omitted += 1;
        }
        self.lines.push_back(line);
    }

    pub fn omit(&mut self, lines: u64) {
        self.omitted += lines;
    }

    /// Renews the budget, as when a user has asked for more lines.
    pub fn renew_budget(&mut self) {
        self.spent_bytes = 0;
    }

    fn spend(&mut self, line: SiteLogLine) {
        if std::mem::replace(&mut self.day, line.at_ms / DAY_MS) != self.day {
            self.renew_budget();
        }
        self.spent_bytes += line.site.len() + line.message.len();
        if self.spent_bytes <= DAILY_BYTES { self.relay(line) } else { self.omit(1) }
    }

    /// Queues the repetitions whose time is over, and the number of omitted lines.
    pub fn tick(&mut self, site: &str, now: u64) {
        let (over, open) =
            std::mem::take(&mut self.folds).into_iter().partition(|(_, (at_ms, ..))| now.abs_diff(*at_ms) >= FOLD_MS);
        self.folds = open;
        let over: BTreeMap<_, _> = over;
        for (key, (_, last, count)) in over.into_iter().filter(|(_, (.., count))| *count > 0) {
            self.spend(SiteLogLine { message: format!("{} (repeated {count} times)", last.message), ..last.clone() });
            self.folds.insert(key, (now, last, 0));
        }

        // The key of this notice cannot be that of a message, because it has a digit.
        if self.omitted > 0 && self.lines.is_empty() && !self.folds.contains_key("0") {
            let omitted = std::mem::take(&mut self.omitted);
            let message = format!(
                "{omitted} log lines were over the daily budget or the buffer; only the site's own log has them"
            );
            let line = SiteLogLine { site: site.into(), at_ms: now, level: "WARN".into(), message };
            self.folds.insert("0".into(), (now, line.clone(), 0));
            self.relay(line);
        }
    }

    /// The next lines to send. They stay queued until they are acknowledged.
    pub fn batch(&self) -> Vec<SiteLogLine> {
        self.lines.iter().take(BATCH_LINES).cloned().collect()
    }

    pub fn acknowledge(&mut self, batch: &[SiteLogLine]) {
        for line in batch {
            self.lines.pop_front_if(|first| first == line);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Logs one message a second for a day, and returns what is sent.
    fn day_of(message: impl Fn(u64) -> String) -> Vec<String> {
        let (mut spool, mut sent) = (LogSpool::default(), Vec::new());
        for second in 0..86_400 {
            spool.add(SiteLogLine {
                site: "a".into(),
                at_ms: second * 1000,
                level: "WARN".into(),
                message: message(second),
            });
            if second % 10 == 0 {
                spool.tick("a", second * 1000);
                let batch = spool.batch();
                spool.acknowledge(&batch);
                sent.extend(batch.into_iter().map(|line| line.message));
            }
        }
        sent
    }

    #[test]
    fn repetitions_are_folded_and_counted() {
        let sent = day_of(|second| format!("attempt {second} has failed"));
        assert_eq!(
            (sent.len(), &sent[..2]),
            (144, &["attempt 0 has failed".into(), "attempt 600 has failed (repeated 600 times)".into()][..])
        );
    }

    #[test]
    fn flood_of_different_lines_stays_within_the_budget_and_is_reported() {
        let sent = day_of(|second| {
            second.to_string().bytes().map(|digit| char::from(digit + 49)).collect::<String>().repeat(20)
        });
        let (notices, lines): (Vec<_>, Vec<_>) = sent.iter().partition(|line| line.contains("over the daily budget"));
        assert!(
            lines.iter().map(|line| line.len()).sum::<usize>() <= DAILY_BYTES && (100..=144).contains(&notices.len())
        );
    }
}
