//! The half of a federated `ML_LEARN` at a site. It keeps a training window, and emits one row with its sums per
//! publish interval, if the window or the version that they refer to has changed. Until there is a champion, it reports
//! on a new version at once.
//!
//! In federated learning, rows stay at the site. Sums are statistics of its recent rows (the training window), from
//! which the parent merges a model. The base version is the merged version that the sums validate or build on. The
//! champion is the version in production, and the promotion gate is the check that a version must pass to replace it.
//!
//! State: one `KeyedEntryState` entry, a protobuf-encoded `SiteWindowState`. Sums that a crash interrupts are still due
//! afterwards.

use super::background::BackgroundFit;
use super::rows::{LearnerBatch, LearnerRow, TrainingLabel, column_names, split_batch};
use super::site_report::SiteReport;
use super::warnings::OutlierCounts;
use crate::error::{ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::learn::federated::SiteSums;
use crate::learn::guard::{GuardSettings, LabelledRow, OutlierGuard, Screening};
use crate::learn::window::TrainingWindow;
use crate::metrics::OperatorMetrics;
use crate::model::ActiveModelVersions;
use crate::operator::keyed::{KeyedEntryState, KeyedStateEntry};
use crate::operator::state::AnyKeyedState;
use crate::operator::{OperatorContext, StreamOperator};
use arrow_array::{ArrayRef, BinaryArray, Int64Array, RecordBatch, StringArray};
use ef_proto::counters::Counter;
use ef_proto::keys::hash_bytes;
use ef_proto::plan::{self, BaselineAdaptation, Federation, LearningAlgorithm};
use prost::Message;
use std::sync::Arc;

/// The base version of sums that depend on no model version.
const NO_BASE_VERSION: u32 = 0;

#[derive(Clone, PartialEq, Message)]
struct SiteWindowState {
    #[prost(message, required, tag = "1")]
    window: TrainingWindow,
    /// The number of all rows that have entered the window.
    #[prost(uint64, tag = "2")]
    learned_rows: u64,
    /// The value of `learned_rows` when the last sums were started.
    #[prost(uint64, tag = "3")]
    learned_rows_at_last_sums: u64,
    /// The base version of the last sums.
    #[prost(uint32, tag = "4")]
    sent_base_version: u32,
    /// When the last sums were emitted.
    #[prost(int64, tag = "5")]
    sent_ms: i64,
    #[prost(message, required, tag = "6")]
    guard: OutlierGuard,
}

impl SiteWindowState {
    fn screen_for_outliers(&mut self, settings: Option<&GuardSettings>, row: LabelledRow) -> Screening {
        let Some(settings) = settings else {
            self.guard = OutlierGuard::default();
            return Screening::Learn;
        };
        let has_learned = self.learned_rows > 0;
        self.guard.screen_row(settings, row, has_learned)
    }

    fn add_row(&mut self, row: LabelledRow, screening: Screening, window_rows: u64) {
        match screening {
            Screening::Learn => {
                self.window.push(row.inputs, row.label, window_rows);
                self.learned_rows += 1;
            }
            Screening::Skip(_) => {}
            Screening::Relearn(screened) => {
                // The guard has found outliers among the rows learned so far, so start again from the rows that it
                // accepts.
                self.window = TrainingWindow::default();
                self.learned_rows = screened.iter().count() as u64;
                self.learned_rows_at_last_sums = 0;
                for row in screened.iter() {
                    self.window.push(row.inputs, row.label, window_rows);
                }
            }
        }
    }
}

impl KeyedStateEntry for SiteWindowState {
    const OWNER: &'static str = "an ML_LEARN";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        self.encode(out).expect("a vector grows");
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<SiteWindowState> {
        SiteWindowState::decode(bytes).corrupt(|| "cannot decode a site's training window".into())
    }

    fn is_empty(&self) -> bool {
        self.learned_rows == 0
    }

    fn heap_bytes(&self) -> usize {
        self.window.heap_bytes() + self.guard.heap_bytes()
    }

    fn next_timer_ms(&self) -> Option<i64> {
        None
    }
}

/// Hashes the algorithm, inputs and classes of a learner. Only sums with the same hash can be merged.
pub fn hash_model_definition(plan: &plan::Learn) -> u64 {
    let categories = plan.learner.encodings.iter().flat_map(|encoding| &encoding.categories);
    let algorithm = plan.learner.algorithm.name().to_owned();
    let columns = column_names(plan);
    let words: Vec<&str> = [&algorithm]
        .into_iter()
        .chain(&columns)
        .chain(categories)
        .chain(&plan.learner.classes)
        .map(String::as_str)
        .collect();
    hash_bytes(words.join("\n").as_bytes())
}

/// The result of summing a training window, with the number of rows learned and the base version at its start.
struct ComputedSums {
    sums: Option<SiteSums>,
    learned_rows: u64,
    base_version: u32,
}

/// The operator that summarizes a site's rows for a federated model.
pub struct SiteSumsOperator {
    plan: plan::Learn,
    federation: Federation,
    versions: ActiveModelVersions,
    state: KeyedEntryState<SiteWindowState>,
    summing: BackgroundFit<ComputedSums>,
    unlearned_rows: u64,
    outliers: OutlierCounts,
    /// Set by the final watermark, so that sums sent at later barriers also report the end of the input.
    has_ended: bool,
}

impl SiteSumsOperator {
    pub fn new(
        plan: &plan::Learn,
        federation: &Federation,
        versions: ActiveModelVersions,
        max_parallelism: u16,
    ) -> Result<Self> {
        let state = KeyedEntryState::new(Vec::new(), max_parallelism, None)?;
        let summing = BackgroundFit::default();
        Ok(SiteSumsOperator {
            plan: plan.clone(),
            federation: federation.clone(),
            versions,
            state,
            summing,
            unlearned_rows: 0,
            has_ended: false,
            outliers: OutlierCounts::default(),
        })
    }

    /// Starts the sums if they are due, and emits those that are finished.
    fn send_sums_if_due(&mut self, has_input_ended: bool, context: &mut OperatorContext<'_>) -> Result<()> {
        let Some(publish) = &self.plan.publish else { return Ok(()) };
        self.has_ended |= has_input_ended;
        self.state.advance_ttl_clock(context.now_ms);
        let slot = self.state.find_or_load_unkeyed_slot(context.store)?;

        self.start_summing_if_due(slot, publish.interval_ms, has_input_ended, context.now_ms)?;

        let should_wait = has_input_ended;
        if let Some(ComputedSums { sums, learned_rows, base_version }) = self.summing.take_result(should_wait)? {
            self.state.update_entry(slot, |state| {
                state.learned_rows_at_last_sums = learned_rows;
                state.sent_base_version = base_version;
                state.sent_ms = context.now_ms;
            });
            match sums {
                Some(sums) => self.emit_sums(
                    SiteSums { model: hash_model_definition(&self.plan), ..sums },
                    base_version,
                    context,
                )?,
                None => tracing::info!(
                    "model `{}` gets no trees from here: all rows have the same label",
                    self.plan.model.name
                ),
            }
        }

        self.state.remove_empty_keys();
        Ok(())
    }

    fn start_summing_if_due(&mut self, slot: u32, interval_ms: u64, has_input_ended: bool, now_ms: i64) -> Result<()> {
        let state = self.state.entry(slot);
        let learned_rows = state.learned_rows;
        if state.window.row_count(self.plan.columns()) < self.federation.min_rows {
            if has_input_ended && learned_rows > 0 {
                tracing::warn!(
                    "model `{}` gets no sums from here: the {learned_rows} rows are fewer than 'federated.min-rows'",
                    self.plan.model.name
                );
            }
            return Ok(());
        }

        let loaded = self.versions.loaded();
        let base_version = if let Some(version_to_validate) = &loaded.validated {
            version_to_validate.number
        } else if let Some(champion) = &loaded.served.champion
            && self.plan.learner.algorithm == LearningAlgorithm::Logistic
        {
            // A logistic regression is fitted iteratively: its sums describe one step from the champion's parameters.
            champion.number
        } else {
            NO_BASE_VERSION
        };

        if !self.are_sums_due(slot, base_version, interval_ms, has_input_ended, now_ms) {
            return Ok(());
        }

        let report = SiteReport {
            plan: self.plan.clone(),
            rows: state.window.rows_oldest_first(),
            learned_rows,
            new_rows: learned_rows.saturating_sub(state.learned_rows_at_last_sums),
            versions: loaded.clone(),
            has_ended: self.has_ended,
        };
        self.summing.start(move || Ok(ComputedSums { sums: report.compute_sums()?, learned_rows, base_version }))
    }

    fn are_sums_due(&self, slot: u32, base_version: u32, interval_ms: u64, has_input_ended: bool, now_ms: i64) -> bool {
        let state = self.state.entry(slot);
        let has_new_base = base_version != state.sent_base_version;
        let has_changes = state.learned_rows != state.learned_rows_at_last_sums || has_new_base;
        if has_input_ended {
            // The parent's promotion gate must learn that this site will validate no further version.
            return has_changes || self.plan.learner.has_gate();
        }
        if !has_changes || self.summing.is_started() {
            return false;
        }

        let is_first_champion_waiting = self.versions.loaded().served.champion.is_none() && has_new_base;
        let has_interval_passed = now_ms >= state.sent_ms.saturating_add_unsigned(interval_ms);
        is_first_champion_waiting || has_interval_passed
    }

    fn emit_sums(&self, sums: SiteSums, base_version: u32, context: &mut OperatorContext<'_>) -> Result<()> {
        let columns: Vec<ArrayRef> = vec![
            Arc::new(StringArray::from_iter_values([&self.federation.site])),
            Arc::new(Int64Array::from(vec![i64::from(base_version)])),
            Arc::new(Int64Array::from(vec![sums.rows as i64])),
            Arc::new(BinaryArray::from_iter_values([sums.encode_to_vec()])),
        ];
        context.emit(&Federation::summary().to_arrow(), columns, "a site's sums")
    }
}

impl StreamOperator for SiteSumsOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        let SiteSumsOperator { plan, federation, state, unlearned_rows, outliers, .. } = self;
        let settings = GuardSettings::new(&plan.learner);

        // An anomaly detector that never adapts learns only its first rows.
        let fixed_baseline = plan.learner.anomalies.filter(|baseline| baseline.adapt == BaselineAdaptation::Never);
        let rows_max = fixed_baseline.map_or(u64::MAX, |baseline| baseline.warm_up_rows.max(federation.min_rows));
        state.advance_ttl_clock(context.now_ms);

        let slot = state.find_or_load_unkeyed_slot(context.store)?;
        for batch in split_batch(plan, &batch) {
            let mut rows = LearnerBatch::new(plan, &batch)?;
            *unlearned_rows += rows.count_unusable_rows();
            state.update_entry(slot, |state| {
                for row_index in 0..batch.num_rows() {
                    let Some(LearnerRow { inputs, label, .. }) = rows.get_usable_row(row_index) else { continue };
                    match label {
                        TrainingLabel::Known(label) if state.learned_rows < rows_max => {
                            let row = LabelledRow { inputs, label, time_ms: 0 };
                            let screening = state.screen_for_outliers(settings.as_ref(), row);
                            outliers.record_screening(&screening);
                            state.add_row(row, screening, plan.learner.window_rows);
                        }
                        TrainingLabel::Unusable => *unlearned_rows += 1,
                        TrainingLabel::Known(_) | TrainingLabel::Missing => {}
                    }
                }
            });
        }

        state.remove_empty_keys();
        Ok(())
    }

    fn on_watermark(&mut self, watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        let has_input_ended = watermark == END_OF_TIME;
        if has_input_ended { self.send_sums_if_due(has_input_ended, context) } else { Ok(()) }
    }

    fn before_barrier(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        let has_input_ended = false;
        self.send_sums_if_due(has_input_ended, context)
    }

    fn on_model_generation(&mut self, generation: u32) -> Result<()> {
        self.versions.switch_to_generation(generation)
    }

    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.state)
    }

    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.state)
    }

    fn report_metrics(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::UnlearnedRows, self.unlearned_rows);
        metrics.set(Counter::OutlierRows, self.outliers.rows);
        metrics.set_warnings(Vec::from_iter(self.outliers.build_warning(&self.plan)));
    }
}
