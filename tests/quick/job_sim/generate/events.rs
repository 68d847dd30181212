//! Generates the rows and faults of a scenario.

use super::Generator;
use crate::models::VERSION_COUNT;
use crate::query::{Step, Table};
use crate::scenario::{Edit, Event, Feature, Rollout, WATERMARK_DELAY_MS, Write};
use rand::RngExt;
use std::collections::VecDeque;

/// With more such rows, a source would take its own clock for the wrong one. A reopened partition needs fewer.
const FUTURE_ROWS_MAX: usize = 10;
const FUTURE_ROWS_WITH_RESTARTS_MAX: usize = 4;

/// A join pairs the rows of two bursts. These give more pairs than fit into one batch.
const JOINED_BURSTS: [usize; 2] = [120, 120];

impl Generator {
    fn generate_write(&mut self, late_share: f64) -> Write {
        let mut tables: Vec<Table> = self.inserts.iter().flat_map(|insert| insert.query.list_tables()).collect();
        tables.retain(|table| *table != Table::File);

        let x = match () {
            () if self.uses(Feature::BadReadings, 0.1) => self.pick(&["NaN".into(), format!("{:e}", 2f64.powi(126))]),
            () if self.uses(Feature::Nulls, 0.1) => "null".into(),
            () => self.pick(&["0.1", "0.7", "20", "33.3"]).into(),
        };
        // event-time.md: rows with the time of the watermark may be emitted before the other rows with that time arrive.
        let is_read_at_once = self.has_any(&[Feature::History]) && !self.has_step(Step::reads_current_version);
        let avoids_watermark = !is_read_at_once && self.sorts_ties() && self.has_step(Step::reads_later_ties)
            || self.has_step(|step| matches!(step, Step::TemporalJoin(_)));
        let longest_delay_ms = WATERMARK_DELAY_MS - i64::from(avoids_watermark);
        let delay_ms = match () {
            () if self.uses(Feature::LateRows, late_share) => WATERMARK_DELAY_MS + self.pick(&[1, 1_000, 4_000]),
            () if self.uses(Feature::WatermarkTies, 0.5) => {
                self.pick(&[1, WATERMARK_DELAY_MS - 1, longest_delay_ms, longest_delay_ms])
            }
            () if self.uses(Feature::Disorder, 0.4) => self.pick(&[250, 1_000, 2_000, longest_delay_ms]),
            // The last millisecond of a window.
            () if self.uses(Feature::Disorder, 0.2) => 1,
            () => 0,
        };

        let keys = if self.features.contains(&Feature::FewKeys) { 1..3 } else { 0..4 };
        // Without a gap, a row with the longest delay may have exactly the time of the watermark.
        let has_no_gap =
            self.uses(Feature::Ties, 0.4) || delay_ms.abs_diff(WATERMARK_DELAY_MS) <= 1 && self.random.random_bool(0.7);

        let burst = if self.uses(Feature::Bursts, 0.07) { self.pick(&[70, 70, 300]) } else { 0 };
        let table = self.pick(&tables);
        Write {
            table,
            has_no_time: matches!(table, Table::A | Table::B) && self.uses(Feature::NullTimes, 0.15),
            has_many_values: self.uses(Feature::Bursts, 0.4) && !self.features.contains(&Feature::Ttl),
            has_many_keys: self.uses(Feature::Bursts, 0.3) && !self.features.contains(&Feature::Ttl),
            id: self.random.random_range(0..5),
            k: (!self.uses(Feature::Nulls, 0.1)).then(|| self.random.random_range(keys)),
            v: (!self.uses(Feature::Nulls, 0.1)).then(|| self.random.random_range(0..8)),
            x,
            deletes: self.random.random_bool(if burst > 0 { 0.4 } else { 0.2 }),
            changes_id: !self.features.contains(&Feature::Ttl) && self.random.random_bool(0.2),
            gap_ms: if has_no_gap { 0 } else { self.pick(&[250, 250, 500, 1_000, 2_000]) },
            delay_ms,
            burst,
            burst_step: self.pick(&[0, 1, 3]),
            // With a TTL, pauses repeat only the first row.
            spreads_burst: !self.features.contains(&Feature::Ttl) && self.random.random_bool(0.8),
            is_future: false,
            keeps_x: self.uses(Feature::Placeholders, 0.4),
        }
    }

    fn pick_rollout(&mut self) -> Rollout {
        // The oracle does not know which keys a candidate gets.
        let percent = if self.has_step(|step| step == Step::VersionedScore) { 100 } else { 50 };
        Rollout {
            champion: self.random.random_range(1..VERSION_COUNT),
            percent: self.pick(&[None, Some(0), Some(percent)]),
        }
    }

    pub(super) fn generate_events(&mut self, parallelisms: &[u32], mut edits: VecDeque<Edit>) -> Vec<Event> {
        // With a TTL, pauses repeat rows.
        let writes = if self.has_any(&[Feature::Ttl]) && !self.has_any(&[Feature::Expiry]) {
            8
        } else {
            self.random.random_range(10..40)
        };
        let once = 1.0 / f64::from(writes);

        // These steps would carry their values through the years, or take the row's time for their watermark.
        let accepts_future_rows = !self.has_step(|step| step.fills_gaps() || step == Step::SetEventTime);
        let restarts = self.has_any(&[Feature::Kills, Feature::Restarts, Feature::Edits, Feature::MonitoredFile]);
        let future_rows_max = if restarts { FUTURE_ROWS_WITH_RESTARTS_MAX } else { FUTURE_ROWS_MAX };
        let future_share = self.pick(&[2.0 * once, 0.3]);
        let late_share = self.pick(&[0.04, 0.2, 0.2]);
        let run_share = self.pick(&[0.1, 0.5, 0.5, 0.9]);
        // A minute after one input of a join has ended, the rows of the other are no longer stored.
        let may_pause_long =
            self.has_step(|step| step == Step::Scan(Table::File)) && !self.has_any(&[Feature::Ttl, Feature::Tiers]);
        let mut future_rows = 0;
        let mut joined_bursts = JOINED_BURSTS.into_iter();

        let mut events = Vec::new();
        for _ in 0..writes {
            let follows_restart = matches!(events.last(), Some(Event::Kill | Event::Restart { .. } | Event::Edit(_)));
            let mut write = self.generate_write(if follows_restart { 3.5 * late_share } else { late_share });
            if write.burst > 0 && self.has_step(Step::pairs_rows) {
                write.burst = joined_bursts.next().unwrap_or(0);
            }
            write.is_future = accepts_future_rows
                && future_rows < future_rows_max
                && matches!(write.table, Table::A | Table::B)
                && write.burst == 0
                && self.uses(Feature::FutureRows, future_share);
            future_rows += usize::from(write.is_future);
            events.push(Event::Write(write));
            if self.has_any(&[Feature::History]) {
                continue;
            }

            if self.random.random_bool(run_share) {
                events.push(Event::Run(self.pick(&[3, 20, 200])));
            }
            if self.uses(Feature::ShortPauses, 4.0 * once) {
                events.push(Event::Pause(self.pick(&[1, 2, 2, 4])));
            } else if !self.features.contains(&Feature::ShortPauses) && self.uses(Feature::Pauses, 2.0 * once) {
                events.push(Event::Pause(self.pick(&[2, 2, 4, 4, 7, 12])));
            }
            if may_pause_long && self.uses(Feature::Pauses, 0.3 * once) {
                events.push(Event::Pause(62));
            }
            if self.uses(Feature::Backlog, 2.0 * once) {
                events.push(Event::Outage(self.pick(&[6, 12])));
            }
            if self.uses(Feature::Ttl, once) {
                events.push(Event::Expire);
            }
            let has_lookup = self.has_step(|step| step == Step::VersionedLookup);
            let has_model = self.has_step(Step::reads_registry) || self.features.contains(&Feature::Guard);
            if (has_model || has_lookup) && self.random.random_bool(2.0 * once) {
                events.push(Event::SwitchModel(self.pick_rollout()));
            }
            let follows_pause = matches!(events.last(), Some(Event::Pause(_)));
            if self.uses(Feature::Checkpoints, if follows_pause { 0.6 } else { 2.0 * once })
                || self.uses(Feature::WatermarkTies, 0.1)
            {
                events.push(Event::Commit);
            }
            if self.uses(Feature::Checkpoints, 4.0 * once) {
                events.push(self.pick(&[
                    Event::Checkpoint,
                    Event::Checkpoint,
                    Event::Checkpoint,
                    Event::AbortCheckpoint,
                ]));
            }
            if self.uses(Feature::Kills, 2.0 * once) {
                events.push(Event::Kill);
            }
            if self.uses(Feature::Restarts, 1.5 * once) {
                events.push(Event::Restart { stops: self.random.random(), parallelism: self.pick(parallelisms) });
            }
            if self.uses(Feature::ClockSteps, once) {
                events.push(Event::StepClock(self.pick(&[-3_600, -2, 3_600])));
            }
            // Behind an idle gateway's cut link, rows are late.
            if self.uses(Feature::Tiers, 3.0 * once) && !self.features.contains(&Feature::IdleTimeout) {
                events.push(Event::ToggleLink(self.pick(&[0, 1])));
            }
            if self.uses(Feature::Edits, 2.5 * once) {
                events.extend(edits.pop_front().map(Event::Edit));
            }
        }

        if self.uses(Feature::Restarts, 0.25) {
            events.push(Event::Restart { stops: self.random.random(), parallelism: self.pick(parallelisms) });
        }
        events
    }
}
