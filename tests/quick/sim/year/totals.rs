//! Tracks the single outcome of each row in the cloud: counted in its window, late, or reported as lost. All of it can
//! be rolled back to an earlier checkpoint.

use super::revisions::WINDOW_MS;
use std::collections::BTreeMap;

/// The final outcome of a site's row in the simulated cloud.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SimRowOutcome {
    /// Counted in the window with this end time.
    Counted(i64),
    /// The row's window had already closed.
    Late,
    /// The cloud has reported that the site no longer had the row.
    Lost,
    /// The row is in no window result, because an SQL change discarded its open window.
    Dropped,
}

enum TotalsHistoryEntry {
    Row(usize),
    Fired(i64, Vec<usize>),
    /// An undo entry with the open windows that were discarded because their state was not restored.
    Dropped(BTreeMap<i64, Vec<usize>>),
    /// An undo entry for an advance of the watermark, with its previous value.
    Reached(i64),
}

/// The simulated cloud's windows and the outcome of each row, with an undo history for restoring checkpoints.
#[derive(Default)]
pub struct SimWindowTotals {
    history: Vec<TotalsHistoryEntry>,
    /// For each generated record, by index: whether it was counted, late or lost; None until that is decided.
    pub fates: Vec<Option<SimRowOutcome>>,
    open: BTreeMap<i64, Vec<usize>>,
    reached: Option<i64>,
}

impl SimWindowTotals {
    /// Sets a record's outcome. Fails with the previous outcome if it already has one.
    fn put(&mut self, record: usize, fate: SimRowOutcome) -> Result<(), SimRowOutcome> {
        if self.fates.len() <= record {
            self.fates.resize(record + 1, None);
        }
        if let Some(before) = self.fates[record] {
            return Err(before);
        }
        self.fates[record] = Some(fate);
        self.history.push(TotalsHistoryEntry::Row(record));
        Ok(())
    }

    /// Adds a row with this event time.
    pub fn add(&mut self, record: usize, time_ms: i64) -> Result<SimRowOutcome, SimRowOutcome> {
        let end = (time_ms.div_euclid(WINDOW_MS) + 1) * WINDOW_MS;
        if self.reached.is_some_and(|reached| reached >= end - 1) {
            return self.put(record, SimRowOutcome::Late).map(|()| SimRowOutcome::Late);
        }
        self.put(record, SimRowOutcome::Counted(end))?;
        self.open.entry(end).or_default().push(record);
        Ok(SimRowOutcome::Counted(end))
    }

    pub fn lose(&mut self, record: usize) -> Result<(), SimRowOutcome> {
        self.put(record, SimRowOutcome::Lost)
    }

    /// Advances the watermark and fires the windows that it closes.
    pub fn reach(&mut self, watermark: i64) {
        if watermark <= self.reached.unwrap_or(i64::MIN) {
            return;
        }
        let before = self.reached.replace(watermark);
        self.history.push(TotalsHistoryEntry::Reached(before.unwrap_or(i64::MIN)));
        while let Some(window) = self.open.first_entry().filter(|window| *window.key() - 1 <= watermark) {
            let (end, rows) = window.remove_entry();
            self.history.push(TotalsHistoryEntry::Fired(end, rows));
        }
    }

    pub fn reached(&self) -> Option<i64> {
        self.reached
    }

    /// The end of the oldest open window.
    pub fn oldest(&self) -> Option<i64> {
        self.open.keys().next().copied()
    }

    /// The number of open windows, and of the rows in them.
    pub fn held(&self) -> (usize, usize) {
        (self.open.len(), self.open.values().map(Vec::len).sum())
    }

    /// Drops the state of all open windows, and returns the number of rows lost.
    pub fn drop_open(&mut self) -> usize {
        let open = std::mem::take(&mut self.open);
        let rows: Vec<usize> = open.values().flatten().copied().collect();
        rows.iter().for_each(|record| self.fates[*record] = Some(SimRowOutcome::Dropped));
        self.history.push(TotalsHistoryEntry::Dropped(open));
        rows.len()
    }

    /// The length of the undo history, which a checkpoint stores so that a restore can roll back to it.
    pub fn length(&self) -> usize {
        self.history.len()
    }

    /// Undoes all changes after the first `length` entries of the history.
    pub fn go_back(&mut self, length: usize) {
        while self.history.len() > length {
            match self.history.pop().expect("it is longer") {
                TotalsHistoryEntry::Row(record) => {
                    if let Some(SimRowOutcome::Counted(end)) = self.fates[record].take()
                        && let Some(rows) = self.open.get_mut(&end)
                    {
                        // Rows are undone in reverse order of arrival.
                        rows.pop();
                        if rows.is_empty() {
                            self.open.remove(&end);
                        }
                    }
                }
                TotalsHistoryEntry::Fired(end, rows) => drop(self.open.insert(end, rows)),
                TotalsHistoryEntry::Dropped(open) => {
                    let rows = open.iter().flat_map(|(end, rows)| rows.iter().map(|record| (*record, *end)));
                    rows.for_each(|(record, end)| self.fates[record] = Some(SimRowOutcome::Counted(end)));
                    self.open = open;
                }
                TotalsHistoryEntry::Reached(before) => self.reached = Some(before).filter(|before| *before != i64::MIN),
            }
        }
    }
}
