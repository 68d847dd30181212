//! The invariants that must hold after every step of the simulation.

use super::site::{SILENT, SimulatedBridgeSite};
use super::{Action, Bug, Checked, State, World};
use std::collections::HashSet;

/// The first record that the parent's job would request from the site if it were restored with this state.
fn next(site: &SimulatedBridgeSite, state: &State) -> Option<u64> {
    Some(state.cursors.get("a")?.first_unread_record(&site.starts))
}

impl World {
    pub(super) fn check(&mut self) -> Checked {
        let site = self.sites.last().expect("there is one");
        // Invariant: the site deletes no log record that a retained checkpoint of the parent still needs, unless it has
        // dropped that record to free space.
        for next in self.kept.iter().filter_map(|kept| next(site, kept)) {
            if next.max(site.dropped) < site.first {
                return Err(format!(
                    "a retained checkpoint needs record {next}, but the site's log is deleted below {}",
                    site.first
                ));
            }
            if next > site.committed() {
                return Err(format!(
                    "the parent's checkpoint has record {next}, but only records below {} are committed",
                    site.committed()
                ));
            }
        }

        // The generation (fencing token) of a site's log never decreases while the parent's job runs.
        let generation = self.receiver.cursors().map(|(_, cursor)| cursor.generation).max().unwrap_or_default();
        if generation < self.generation {
            return Err(format!(
                "the generation of a site's log has decreased to {generation} from {}",
                self.generation
            ));
        }

        self.generation = generation;
        let lost = self.state.lost.iter().filter(|row| **row & SILENT == 0).count() as u64;
        match self.receiver.count_lost_rows() {
            counted if counted == lost => Ok(()),
            counted => Err(format!("{lost} rows are lost, but {counted} are counted as lost")),
        }
    }

    /// Checks that records declared lost were dropped by their site after one of its checkpoints covered them, and that
    /// their rows are counted once.
    pub(super) fn lose(&mut self, at: usize, action: &Action) -> Checked {
        let Action::ReportLostRows { from, to, rows, .. } = action else { return Ok(()) };
        let site = &self.sites[at];
        if *to > site.dropped {
            return Err(format!(
                "records {from} to {to} are declared lost, but the site has dropped only records below {}",
                site.dropped
            ));
        }

        let lost = &site.rows[*from as usize..*to as usize];
        if let Some(row) = lost.iter().find(|row| !self.committed.contains_key(row)) {
            return Err(format!("row {row} is lost before its checkpoint has completed"));
        }
        if lost.iter().filter(|row| **row & SILENT == 0).count() as u64 != *rows {
            return Err(format!("{rows} rows are counted as lost of {lost:?}"));
        }

        self.lost += rows;
        if let Some(row) = lost.iter().find(|row| !self.state.lost.insert(**row)) {
            return Err(format!("row {row} is declared lost twice"));
        }
        Ok(())
    }

    /// Checks that the rows that the parent's job has applied match its cursor: a prefix of the site's log, in order,
    /// each row once, and with no gap except the records that were declared lost. So a restored checkpoint has any
    /// other row if, and only if, the row is before its cursor.
    pub(super) fn check_rows(&self) -> Checked {
        let rows: HashSet<u64> = self.state.rows.iter().copied().collect();
        if rows.len() < self.state.rows.len() {
            return Err("a row is read twice".into());
        }

        // This planted bug ignores read positions, so skip the comparison of the rows with the read position.
        if self.bug == Bug::DedupsByTime {
            return Ok(());
        }

        let site = self.sites.last().expect("there is one");
        let state = State { cursors: self.cursors(), ..State::default() };
        // A site that has not connected since its disk was replaced has no read position, so use 0.
        let next = next(site, &state).unwrap_or_default() as usize;
        let own: HashSet<u64> = site.rows.iter().copied().collect();
        let read: Vec<u64> = self.state.rows.iter().copied().filter(|row| own.contains(row)).collect();
        let is_kept = |row: &&u64| !self.state.lost.contains(row);
        match site.rows.get(..next) {
            Some(below) if below.iter().filter(is_kept).eq(&read) => Ok(()),
            _ => Err(format!(
                "read {read:?}, expected {:?} without the lost rows {:?}, and the cursor is at {next}",
                site.rows, self.state.lost
            )),
        }
    }

    /// After the link is restored, every row that a checkpoint of the site covers is at the parent or declared lost.
    pub(super) fn check_all(&self) -> Checked {
        self.check_rows()?;
        let site = self.sites.last().expect("there is one");
        let rows: HashSet<u64> = self.state.rows.iter().chain(&self.state.lost).copied().collect();
        match site.rows[..site.committed() as usize].iter().find(|row| !rows.contains(row)) {
            Some(row) => Err(format!("committed row {row} has not arrived")),
            None => Ok(()),
        }
    }
}
