//! The runs (partial matches) of a key that only repeat their pattern variable, such as those in `b` of `a b*? c`. A row
//! costs nothing for them: an index finds the few that it affects, and those are woken to be advanced like any other run.
//!
//! Parking never changes a result, and is not stored: a checkpoint has parked runs in the same form as the others.

use super::{ConditionEvaluator, ParkingRule, PartialMatch};
use crate::operator::pattern::bounds_tree::{BoundsTree, Coordinate, Point};
use crate::operator::pattern::rows::{MatchPath, PatternRowBuffer};
use std::collections::{BTreeMap, VecDeque};

/// The estimated memory per run in the map, and per point in a tree, with their unused capacity.
const RUN_BYTES: usize = 152;
const POINT_BYTES: usize = 88;

/// A run's first row, and a serial number that is never reused.
type RunId = (u64, u64);

/// One key's parked runs.
#[derive(Default)]
pub(super) struct ParkedRuns {
    runs: BTreeMap<RunId, ParkedRun>,
    indexes: Vec<RunIndex>,
    next_serial: u64,
    /// The number of the row after the last one that the runs have taken.
    end_row: u64,
    run_bytes: usize,
}

struct ParkedRun {
    /// The path at the time of parking.
    path: MatchPath,
    aggregate_states: Box<[Box<[u8]>]>,
    /// The position of its [`RunIndex`].
    index: u32,
    bytes: u32,
}

/// The points of the runs that are in the same variable, and have NULL and NaN in the same dimensions. Bounds that mix
/// those with other values would decide nothing.
struct RunIndex {
    variable: u8,
    special_values: u64,
    is_waiting: bool,
    run_count: usize,
    /// The point of a run that was removed by its first row stays until a search or a purge finds it.
    points: BoundsTree<RunId>,
}

/// Two bits for each dimension, which mark NULL and NaN.
fn mask_special_values(point: &Point) -> u64 {
    point.iter().fold(0, |mask, coordinate| match coordinate {
        Coordinate::Null => (mask << 2) | 1,
        Coordinate::NotANumber => (mask << 2) | 2,
        _ => mask << 2,
    })
}

impl ParkedRuns {
    pub fn len(&self) -> usize {
        self.runs.len()
    }

    /// Adds a run that has taken the newest row in `variable`, and all runs that were merged into it.
    pub fn park_run(&mut self, run: PartialMatch, variable: u8, point: Point) {
        let special_values = mask_special_values(&point);
        let existing =
            self.indexes.iter().position(|index| index.variable == variable && index.special_values == special_values);
        let index = existing.unwrap_or(self.indexes.len());
        if existing.is_none() {
            let points = BoundsTree::default();
            self.indexes.push(RunIndex { variable, special_values, is_waiting: run.is_waiting, run_count: 0, points });
        }

        let spilled_bytes = if point.spilled() { point.capacity() * size_of::<Coordinate>() } else { 0 };
        let point_bytes = spilled_bytes + point.iter().map(Coordinate::allocated_bytes).sum::<usize>();
        let bytes = (RUN_BYTES + run.heap_bytes() + point_bytes) as u32;
        self.end_row = run.path.end_row();

        let newest =
            ParkedRun { path: run.path, aggregate_states: run.aggregate_states.into(), index: index as u32, bytes };
        for path in run.merged_paths.into_values() {
            self.insert_run(
                ParkedRun { path, aggregate_states: newest.aggregate_states.clone(), ..newest },
                point.clone(),
            );
        }
        self.insert_run(newest, point);
    }

    /// Moves the runs that the newest row affects to `active`, without that row. The others take it.
    pub fn wake_affected_runs(
        &mut self,
        rules: &mut [Option<ParkingRule>],
        rows: &mut PatternRowBuffer,
        evaluator: &mut dyn ConditionEvaluator,
        active: &mut VecDeque<PartialMatch>,
    ) {
        let oldest_start = self.oldest_start_row().unwrap_or(u64::MAX);
        let mut affected = Vec::new();
        for index in &mut self.indexes {
            if index.points.len() > 2 * index.run_count {
                // Most removed runs have expired, which needs no look-up.
                index.points.retain(|(start, _)| *start >= oldest_start);
                if index.points.len() > index.run_count + index.run_count / 2 {
                    index.points.retain(|id| self.runs.contains_key(id));
                }
            }

            if index.run_count > 0 {
                let rule = rules[usize::from(index.variable)].as_mut().expect("runs are parked by a rule");
                rule.read_newest_row(rows, evaluator);
                index.points.extract_selected(rule, &mut affected);
            }
        }

        for id in affected {
            if let Some(run) = self.runs.remove(&id) {
                active.push_back(self.unpark_run(run));
            }
        }
        self.end_row = rows.next_row_number();
    }

    /// Removes the oldest run if it started before row `until`.
    pub fn pop_started_before(&mut self, until: u64) -> Option<PartialMatch> {
        let run = self.runs.first_entry().filter(|oldest| oldest.key().0 < until)?.remove();
        Some(self.unpark_run(run))
    }

    pub fn remove_started_at(&mut self, start: u64) {
        while let Some((&id, _)) = self.runs.range((start, 0)..(start + 1, 0)).next()
            && let Some(run) = self.runs.remove(&id)
        {
            self.unpark_run(run);
        }
    }

    /// Copies of all runs, up to the newest row.
    pub fn copy_runs(&self) -> impl Iterator<Item = PartialMatch> {
        self.runs.values().map(|run| {
            let is_waiting = self.indexes[run.index as usize].is_waiting;
            PartialMatch::new(run.path.clone().extended_to(self.end_row), run.aggregate_states.to_vec(), is_waiting)
        })
    }

    pub fn oldest_start_row(&self) -> Option<u64> {
        self.runs.first_key_value().map(|((start, _), _)| *start)
    }

    pub fn has_waiting_run(&self) -> bool {
        self.indexes.iter().any(|index| index.is_waiting && index.run_count > 0)
    }

    pub fn heap_bytes(&self) -> usize {
        let point_count: usize = self.indexes.iter().map(|index| index.points.len()).sum();
        self.run_bytes + point_count * POINT_BYTES + self.indexes.capacity() * size_of::<RunIndex>()
    }

    fn insert_run(&mut self, run: ParkedRun, point: Point) {
        let id = (run.path.start, self.next_serial);
        self.next_serial += 1;

        let index = &mut self.indexes[run.index as usize];
        index.points.insert(point, id);
        index.run_count += 1;
        self.run_bytes += run.bytes as usize;
        self.runs.insert(id, run);
    }

    /// Accounts for a run that was removed from the map, and brings its path up to date.
    fn unpark_run(&mut self, run: ParkedRun) -> PartialMatch {
        let index = &mut self.indexes[run.index as usize];
        index.run_count -= 1;
        self.run_bytes -= run.bytes as usize;
        PartialMatch::new(run.path.extended_to(self.end_row), run.aggregate_states.into(), index.is_waiting)
    }
}
