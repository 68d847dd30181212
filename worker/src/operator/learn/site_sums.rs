//! The half of a federated `ML_LEARN` at a site. It keeps a training window, and emits one row with its sums per publish
//! interval, if the window or the version that they refer to has changed. Until there is a champion, it reports on a new
//! version at once.
//!
//! State: one `KeyedEntryState` entry, a protobuf-encoded `SiteWindowState`. Sums that a crash interrupts are still due
//! afterwards.

use super::background::BackgroundFit;
use super::rows::{LearnerBatch, TrainingLabel, column_names, parts};
use super::site_report::SiteReport;
use super::warnings::OutlierCounts;
use crate::error::{ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::keys::RowSelection;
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

#[derive(Clone, PartialEq, Message)]
struct SiteWindowState {
    #[prost(message, required, tag = "1")]
    window: TrainingWindow,
    /// The number of all rows that have entered the window.
    #[prost(uint64, tag = "2")]
    learned: u64,
    /// The values of `learned`, of the base version and of the clock for the last sums.
    #[prost(uint64, tag = "3")]
    sent_learned: u64,
    #[prost(uint32, tag = "4")]
    sent_base: u32,
    #[prost(int64, tag = "5")]
    sent_ms: i64,
    #[prost(message, required, tag = "6")]
    guard: OutlierGuard,
}

impl SiteWindowState {
    fn screen_row(&mut self, settings: Option<&GuardSettings>, row: LabelledRow) -> Screening {
        let Some(settings) = settings else {
            self.guard = OutlierGuard::default();
            return Screening::Learn;
        };
        self.guard.screen_row(settings, row, self.learned > 0)
    }

    fn add_row(&mut self, row: LabelledRow, screening: Screening, window_rows: u64) {
        match screening {
            Screening::Learn => self.window.push(row.inputs, row.label, window_rows),
            Screening::Skip(_) => return,
            Screening::Relearn(screened) => {
                self.window = TrainingWindow::default();
                self.learned = screened.iter().count() as u64;
                self.sent_learned = 0;
                return screened.iter().for_each(|row| self.window.push(row.inputs, row.label, window_rows));
            }
        }
        self.learned += 1;
    }
}

impl KeyedStateEntry for SiteWindowState {
    const OWNER: &'static str = "an ML_LEARN";

    fn put(&self, out: &mut Vec<u8>) {
        self.encode(out).expect("a vector grows");
    }

    fn get(bytes: &mut &[u8]) -> Result<SiteWindowState> {
        SiteWindowState::decode(bytes).corrupt(|| "cannot decode a site's training window".into())
    }

    fn is_empty(&self) -> bool {
        self.learned == 0
    }

    fn heap_bytes(&self) -> usize {
        self.window.heap_bytes() + self.guard.heap_bytes()
    }

    fn due_ms(&self) -> Option<i64> {
        None
    }
}

/// Identifies what the sums of a learner mean.
pub fn model_id(plan: &plan::Learn) -> u64 {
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

/// The operator that summarizes a site's rows for a federated model.
pub struct SiteSumsOperator {
    plan: plan::Learn,
    federation: Federation,
    versions: ActiveModelVersions,
    state: KeyedEntryState<SiteWindowState>,
    /// The sums, with the number of rows learned and the base version when they were started.
    summing: BackgroundFit<(Option<SiteSums>, u64, u32)>,
    unlearned: u64,
    outliers: OutlierCounts,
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
            unlearned: 0,
            has_ended: false,
            outliers: OutlierCounts::default(),
        })
    }

    /// Starts the sums if they are due, and emits those that are finished. `is_last`: the input has ended.
    fn send(&mut self, is_last: bool, scope: &mut OperatorContext<'_>) -> Result<()> {
        let Some(publish) = &self.plan.publish else { return Ok(()) };
        self.has_ended |= is_last;
        self.state.tick(scope.now_ms);
        let slot = self.state.find(&[], RowSelection::All(1), scope.store)?[0];
        let state = self.state.entry(slot);
        let loaded = self.versions.loaded();
        let learned = state.learned;

        // Without a promotion gate, only a Newton step depends on a version.
        let champion = loaded.served.champion.as_ref().map(|champion| champion.number);
        let validated = loaded.validated.as_ref().map(|version| version.number);
        let base =
            validated.or(champion.filter(|_| self.plan.learner.algorithm == LearningAlgorithm::Logistic)).unwrap_or(0);

        let has_rows = state.window.rows(self.plan.columns()) >= self.federation.min_rows;
        let has_news =
            (learned, base) != (state.sent_learned, state.sent_base) || is_last && self.plan.learner.has_gate();
        let is_awaited = champion.is_none() && base != state.sent_base;
        let is_time = is_awaited || scope.now_ms >= state.sent_ms.saturating_add_unsigned(publish.interval_ms);

        if has_rows && has_news && (is_time && !self.summing.is_started() || is_last) {
            let report = SiteReport {
                plan: self.plan.clone(),
                rows: state.window.ordered(),
                learned_rows: learned,
                new_rows: learned.saturating_sub(state.sent_learned),
                versions: loaded.clone(),
                has_ended: self.has_ended,
            };
            self.summing.start(move || Ok((report.compute_sums()?, learned, base)))?;
        } else if is_last && !has_rows && learned > 0 {
            tracing::warn!(
                "model `{}` gets no sums from here: the {learned} rows are fewer than 'federated.min-rows'",
                self.plan.model.name
            );
        }
        if let Some((sums, learned, base)) = self.summing.finish(is_last)? {
            self.state.change(slot, |state| {
                (state.sent_learned, state.sent_base, state.sent_ms) = (learned, base, scope.now_ms)
            });
            match sums {
                Some(sums) => self.emit(SiteSums { model: model_id(&self.plan), ..sums }, base, scope)?,
                None => tracing::info!(
                    "model `{}` gets no trees from here: all rows have the same label",
                    self.plan.model.name
                ),
            }
        }
        self.state.settle();
        Ok(())
    }

    fn emit(&self, sums: SiteSums, base: u32, scope: &mut OperatorContext<'_>) -> Result<()> {
        let columns: Vec<ArrayRef> = vec![
            Arc::new(StringArray::from_iter_values([&self.federation.site])),
            Arc::new(Int64Array::from(vec![i64::from(base)])),
            Arc::new(Int64Array::from(vec![sums.rows as i64])),
            Arc::new(BinaryArray::from_iter_values([sums.encode_to_vec()])),
        ];
        scope.emit(&Federation::summary().to_arrow(), columns, "a site's sums")
    }
}

impl StreamOperator for SiteSumsOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        let SiteSumsOperator { plan, federation, state, unlearned, outliers, .. } = self;
        let settings = GuardSettings::new(&plan.learner);
        let fixed = plan.learner.anomalies.filter(|baseline| baseline.adapt == BaselineAdaptation::Never);
        let rows_max = fixed.map_or(u64::MAX, |baseline| baseline.warm_up_rows.max(federation.min_rows));
        state.tick(scope.now_ms);

        let slot = state.find(&[], RowSelection::All(1), scope.store)?[0];
        for batch in parts(plan, &batch) {
            let mut rows = LearnerBatch::new(plan, &batch)?;
            *unlearned += rows.unusable();
            state.change(slot, |state| {
                for at in 0..batch.num_rows() {
                    match rows.get(at) {
                        Some((inputs, TrainingLabel::Known(label), ..)) if state.learned < rows_max => {
                            let row = LabelledRow { inputs, label, time_ms: 0 };
                            let screening = state.screen_row(settings.as_ref(), row);
                            outliers.record(&screening);
                            state.add_row(row, screening, plan.learner.window_rows);
                        }
                        Some((_, TrainingLabel::Unusable, ..)) => *unlearned += 1,
                        _ => {}
                    }
                }
            });
        }

        state.settle();
        Ok(())
    }

    fn on_watermark(&mut self, watermark: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        if watermark == END_OF_TIME { self.send(true, scope) } else { Ok(()) }
    }

    fn before_barrier(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.send(false, scope)
    }

    fn on_generation(&mut self, generation: u32) -> Result<()> {
        self.versions.switch(generation)
    }

    fn keyed(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.state)
    }

    fn keyed_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.state)
    }

    fn count(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::UnlearnedRows, self.unlearned);
        metrics.set(Counter::OutlierRows, self.outliers.rows);
        metrics.set_warnings(Vec::from_iter(self.outliers.describe(&self.plan)));
    }
}
