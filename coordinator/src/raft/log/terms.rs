//! The term of each entry since the last snapshot, run-length encoded. Terms change once per election, so this is only
//! a few numbers however long the log is, and the frequent term lookups of raft-rs never read the disk.

/// The Raft term of each log entry, run-length encoded. Covers the snapshot's entry, whose term is still needed, up to
/// the last entry.
#[derive(Clone, Debug)]
pub struct TermRuns {
    last: u64,
    /// The first index and the Raft term of each run of log entries with the same term. The first run begins at the snapshot.
    runs: Vec<(u64, u64)>,
}

impl TermRuns {
    /// Creates the term table of a Raft log that has only a snapshot, at `index` and `term`.
    pub fn new(index: u64, term: u64) -> TermRuns {
        TermRuns { last: index, runs: vec![(index, term)] }
    }

    /// Index of the snapshot.
    pub fn start(&self) -> u64 {
        self.runs[0].0
    }

    /// Index of the last entry, or of the snapshot if there are no entries.
    pub fn last(&self) -> u64 {
        self.last
    }

    pub fn get(&self, index: u64) -> Option<u64> {
        let known = (self.start()..=self.last).contains(&index);
        known.then(|| self.runs[self.run(index)].1)
    }

    /// Truncates the entries from `index` onwards and appends one at `index`.
    pub fn append(&mut self, index: u64, term: u64) {
        let start = self.start();
        let last = self.last;
        assert!(
            start < index && index <= last + 1,
            "cannot append raft entry {index} to a log that spans indexes {start} to {last}"
        );
        self.runs.retain(|(first, _)| *first < index);
        if self.runs.last().is_none_or(|(_, latest)| *latest != term) {
            self.runs.push((index, term));
        }
        self.last = index;
    }

    /// Drops the entries up to `index`, which a snapshot replaces.
    pub fn compact(&mut self, index: u64) {
        let start = self.start();
        let last = self.last;
        assert!(
            (start..=last).contains(&index),
            "cannot take a snapshot at index {index} of a raft log that spans indexes {start} to {last}"
        );
        self.runs.drain(..self.run(index));
        self.runs[0].0 = index;
    }

    fn run(&self, index: u64) -> usize {
        self.runs.partition_point(|(first, _)| *first <= index) - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    proptest! {
        #[test]
        fn terms_match_a_plain_map(
            steps in prop::collection::vec((any::<bool>(), any::<prop::sample::Index>(), 0..2u64), 0..60),
        ) {
            let mut terms = TermRuns::new(5, 1);
            let mut plain = BTreeMap::from([(5, 1)]);
            let mut term = 1;
            for (append, at, later) in steps {
                let (&first, _) = plain.first_key_value().expect("a snapshot");
                let (&last, _) = plain.last_key_value().expect("a snapshot");
                if append {
                    term += later;
                    let index = last + 1 - at.index((last + 1 - first) as usize) as u64;
                    plain.retain(|at, _| *at < index);
                    plain.insert(index, term);
                    terms.append(index, term);
                } else {
                    let index = first + at.index((last + 1 - first) as usize) as u64;
                    plain = plain.split_off(&index);
                    terms.compact(index);
                }
                prop_assert_eq!(Some(terms.start()), plain.keys().next().copied());
                prop_assert_eq!(Some(terms.last()), plain.keys().next_back().copied());
                for index in 0..terms.last() + 3 {
                    prop_assert_eq!(terms.get(index), plain.get(&index).copied(), "at {}", index);
                }
            }
        }
    }

    #[test]
    fn long_log_of_one_term_is_one_run() {
        let mut terms = TermRuns::new(0, 0);
        (1..=10_000).for_each(|index| terms.append(index, 3));
        assert_eq!(terms.runs, [(0, 0), (1, 3)]);
    }
}
