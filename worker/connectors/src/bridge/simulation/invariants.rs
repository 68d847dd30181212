//! The invariants of the simulation in which a child site sends its log of rows to its parent: each committed row is
//! read exactly once or declared lost, and the site deletes nothing that the parent may still request.
//!
//! A row is a unique number, and a record is a position in the log. The last of `World::sites` has the current disk.

use super::site::{ROWLESS_FLAG, SimulatedBridgeSite};
use super::{Action, Bug, CheckResult, ParentState, SITE_NAME, World};
use std::collections::HashSet;

/// The first record that the parent's job would request from the site if it were restored with this state.
fn first_needed_record(site: &SimulatedBridgeSite, state: &ParentState) -> Option<u64> {
    Some(state.cursors.get(SITE_NAME)?.first_unread_record(&site.starts))
}

/// False for a record that holds only a watermark.
fn is_data_row(row: u64) -> bool {
    row & ROWLESS_FLAG == 0
}

impl World {
    fn current_site(&self) -> &SimulatedBridgeSite {
        self.sites.last().expect("there is one")
    }

    pub(super) fn check_step_invariants(&mut self) -> CheckResult {
        self.check_needed_records_are_retained()?;
        self.check_generation_has_not_decreased()?;
        self.check_lost_row_count()
    }

    /// The site deletes no log record that a retained checkpoint of the parent still needs, unless it has dropped that
    /// record to free space.
    fn check_needed_records_are_retained(&self) -> CheckResult {
        let site = self.current_site();
        for next in self.retained_checkpoints.iter().filter_map(|checkpoint| first_needed_record(site, checkpoint)) {
            if next.max(site.dropped) < site.first {
                return Err(format!(
                    "a retained checkpoint needs record {next}, but the site's log is deleted below {}",
                    site.first
                ));
            }
            if next > site.committed_end() {
                return Err(format!(
                    "the parent's checkpoint has record {next}, but only records below {} are committed",
                    site.committed_end()
                ));
            }
        }

        Ok(())
    }

    /// The generation (fencing token) of a site's log never decreases while the parent's job runs.
    fn check_generation_has_not_decreased(&mut self) -> CheckResult {
        let generation = self.receiver.cursors().map(|(_, cursor)| cursor.generation).max().unwrap_or_default();
        if generation < self.generation {
            return Err(format!(
                "the generation of a site's log has decreased to {generation} from {}",
                self.generation
            ));
        }

        self.generation = generation;
        Ok(())
    }

    fn check_lost_row_count(&self) -> CheckResult {
        let lost = self.state.lost.iter().filter(|row| is_data_row(**row)).count() as u64;
        match self.receiver.count_lost_rows() {
            counted if counted == lost => Ok(()),
            counted => Err(format!("{lost} rows are lost, but {counted} are counted as lost")),
        }
    }

    /// Checks that records declared lost were dropped by their site after one of its checkpoints covered them, and that
    /// their rows are counted once.
    pub(super) fn check_and_record_loss(&mut self, disk: usize, action: &Action) -> CheckResult {
        let Action::ReportLostRows { from, to, rows, .. } = action else { return Ok(()) };
        let site = &self.sites[disk];
        if *to > site.dropped {
            return Err(format!(
                "records {from} to {to} are declared lost, but the site has dropped only records below {}",
                site.dropped
            ));
        }

        let lost = &site.rows[*from as usize..*to as usize];
        if let Some(row) = lost.iter().find(|row| !self.disk_by_committed_row.contains_key(row)) {
            return Err(format!("row {row} is lost before its checkpoint has completed"));
        }
        if lost.iter().filter(|row| is_data_row(**row)).count() as u64 != *rows {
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
    pub(super) fn check_rows_match_cursor(&self) -> CheckResult {
        let rows: HashSet<u64> = self.state.rows.iter().copied().collect();
        if rows.len() < self.state.rows.len() {
            return Err("a row is read twice".into());
        }

        // This planted bug ignores read positions, so skip the comparison of the rows with the read position.
        if self.bug == Bug::DedupsByTime {
            return Ok(());
        }

        let site = self.current_site();
        let state = ParentState { cursors: self.cursors(), ..ParentState::default() };
        // A site that has not connected since its disk was replaced has no read position, so use 0.
        let next = first_needed_record(site, &state).unwrap_or_default() as usize;
        let site_rows: HashSet<u64> = site.rows.iter().copied().collect();
        let read: Vec<u64> = self.state.rows.iter().copied().filter(|row| site_rows.contains(row)).collect();
        let is_not_lost = |row: &&u64| !self.state.lost.contains(row);
        match site.rows.get(..next) {
            Some(before_cursor) if before_cursor.iter().filter(is_not_lost).eq(&read) => Ok(()),
            _ => Err(format!(
                "read {read:?}, expected {:?} without the lost rows {:?}, and the cursor is at {next}",
                site.rows, self.state.lost
            )),
        }
    }

    /// After the link is restored, every row that a checkpoint of the site covers is at the parent or declared lost.
    pub(super) fn check_all_rows_arrived(&self) -> CheckResult {
        self.check_rows_match_cursor()?;
        let site = self.current_site();
        let rows: HashSet<u64> = self.state.rows.iter().chain(&self.state.lost).copied().collect();
        match site.rows[..site.committed_end() as usize].iter().find(|row| !rows.contains(row)) {
            Some(row) => Err(format!("committed row {row} has not arrived")),
            None => Ok(()),
        }
    }
}
