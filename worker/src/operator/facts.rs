//! What an operator must know about the rest of its job's plan. [`super::build`] passes it on; the worker derives it.

use super::percentiles::ColumnFractions;
use crate::time::IdleEventTime;

/// Facts about one operator's place in the plan. The default is that of an operator between a source and a sink.
pub struct PlanFacts<'a> {
    /// How its event time advances while its input is idle, which depends on its position among the stateful operators.
    pub idle_time: IdleEventTime,
    pub downstream: DownstreamState,
    /// After a restore, the bounded inputs. They may have ended in an earlier run, and report that again only later.
    pub restored_bounded_inputs: Vec<usize>,
    /// Whether the updates in its input change nothing: a `DISTINCT` sends them for its duplicates.
    pub updates_are_repeats: bool,
    /// Whether updates in its input can only improve a row's rank, so that a cheaper Top-N suffices.
    pub ranks_only_rise: bool,
    /// Without periodic checkpoints, sources and savepoints may still cause barriers.
    pub has_periodic_barriers: bool,
    /// Which of its output columns are read only by PERCENTILE.
    pub percentile_fractions: &'a ColumnFractions<'a>,
    /// Whether it forwards readings to a window aggregate that does not count the late ones.
    pub forwards_readings_to_window: bool,
    /// For that window aggregate, an input column that has a value only in partial results, which it counts if they are late.
    pub partial_result_column: Option<usize>,
    /// The position that each grouping key had in the checkpoint, if new SQL has reordered them. The store's keys are
    /// already migrated.
    pub stored_key_order: &'a [usize],
    /// The table under whose name it sends the rows for which an expression fails to its error output. None: they fail the job.
    pub error_table: Option<&'a str>,
}

impl Default for PlanFacts<'_> {
    fn default() -> Self {
        PlanFacts {
            idle_time: IdleEventTime::default(),
            downstream: DownstreamState::default(),
            restored_bounded_inputs: Vec::new(),
            updates_are_repeats: false,
            ranks_only_rise: false,
            has_periodic_barriers: true,
            percentile_fractions: &|_| None,
            forwards_readings_to_window: false,
            partial_result_column: None,
            stored_key_order: &[],
            error_table: None,
        }
    }
}

/// What an operator needs to know about the operators downstream of it.
#[derive(Clone, Copy, Debug, Default)]
pub struct DownstreamState {
    /// Whether any downstream operator keeps state.
    pub exists: bool,
    /// Whether downstream state expires unless it is updated, and this operator's output may contain updates.
    pub expires: bool,
    /// Whether downstream results depend on the order in which the rows of a key arrive.
    pub reads_order: bool,
    /// Whether to hold the watermark back for results that this operator has not emitted yet. True if a downstream
    /// operator depends on event time, and the wait has a time limit.
    pub awaits_results: bool,
}
