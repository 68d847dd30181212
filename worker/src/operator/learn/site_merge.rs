//! The half of a federated `ML_LEARN` in the top tier. It keeps the newest sums of each site, and publishes their merged
//! model. So there are no rounds: an offline site counts with what it sent last, until it is deleted.
//!
//! State: one `KeyedEntryState` entry, a protobuf-encoded `MergeState`, and the blob of the [`ModelVersionPublisher`].

use super::publisher::ModelVersionPublisher;
use super::rows::column_names;
use super::site_sums::model_id;
use crate::connector::BridgeRegistry;
use crate::error::{ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::keys::RowSelection;
use crate::learn::federated::{MergedModel, SiteSums, merge};
use crate::learn::publish_trigger::VersionStatistics;
use crate::metrics::OperatorMetrics;
use crate::operator::keyed::{KeyedEntryState, KeyedStateEntry};
use crate::operator::state::AnyKeyedState;
use crate::operator::{CheckpointPublisher, OperatorContext, StreamOperator};
use crate::state::KeyedStateStore;
use arrow_array::RecordBatch;
use arrow_array::cast::AsArray;
use ef_proto::counters::Counter;
use ef_proto::plan::{self, LearningAlgorithm};
use prost::Message;
use std::collections::BTreeMap;

/// The most bytes of the sums of all sites.
const SUMS_BYTES_MAX: usize = 64 << 20;

/// Parameters that differ by a smaller fraction make no new version. That ends the Newton steps once they have converged.
const TOLERANCE: f64 = 1e-9;

#[derive(Clone, PartialEq, Message)]
struct MergeState {
    /// The encoded `SiteSums` of each site.
    #[prost(btree_map = "string, bytes", tag = "1")]
    sites: BTreeMap<String, Vec<u8>>,
    /// Whether the sums have changed since the last merge.
    #[prost(bool, tag = "2")]
    has_news: bool,
    /// The parameters and the time of the last version.
    #[prost(double, repeated, tag = "3")]
    parameters: Vec<f64>,
    #[prost(int64, tag = "4")]
    made_ms: i64,
}

impl KeyedStateEntry for MergeState {
    const OWNER: &'static str = "an ML_LEARN";

    fn put(&self, out: &mut Vec<u8>) {
        self.encode(out).expect("a vector grows");
    }

    fn get(bytes: &mut &[u8]) -> Result<MergeState> {
        MergeState::decode(bytes).corrupt(|| "cannot decode the sums of a federated model".into())
    }

    fn is_empty(&self) -> bool {
        self.sites.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        self.sites.iter().map(|(site, sums)| site.len() + sums.len()).sum::<usize>() + 8 * self.parameters.len()
    }

    fn due_ms(&self) -> Option<i64> {
        None
    }
}

/// The operator that merges the sums of all sites into the versions of a federated model.
pub struct SiteMergeOperator {
    plan: plan::Learn,
    state: KeyedEntryState<MergeState>,
    /// Both are None in a preview, which publishes nothing.
    publisher: Option<ModelVersionPublisher>,
    bridges: Option<BridgeRegistry>,
    /// The number of sums that were refused.
    refused: u64,
}

impl SiteMergeOperator {
    pub fn new(
        plan: &plan::Learn,
        publishing: Option<(ModelVersionPublisher, BridgeRegistry)>,
        max_parallelism: u16,
    ) -> Result<Self> {
        let (state, (publisher, bridges)) =
            (KeyedEntryState::new(Vec::new(), max_parallelism, None)?, publishing.unzip());
        Ok(SiteMergeOperator { plan: plan.clone(), state, publisher, bridges, refused: 0 })
    }

    fn decode(&self, bytes: &[u8]) -> std::result::Result<SiteSums, &'static str> {
        let sums = SiteSums::decode(bytes).map_err(|_| "they are damaged")?;
        if sums.model != model_id(&self.plan) {
            return Err("they are for other inputs or classes");
        }
        Ok(sums)
    }

    /// Creates a version if one is due. `is_last`: the input has ended.
    fn make_version(&mut self, is_last: bool, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.state.tick(scope.now_ms);
        let slot = self.state.find(&[], RowSelection::All(1), scope.store)?[0];
        let is_deleted = |site: &str| self.bridges.as_ref().is_some_and(|bridges| bridges.is_deleted(site));
        if self.state.entry(slot).sites.keys().any(|site| is_deleted(site)) {
            self.state.change(slot, |state| {
                state.sites.retain(|site, _| !is_deleted(site));
                state.has_news = true;
            });
        }
        let state = self.state.entry(slot);
        if let (Some(publish), Some(publisher), true) = (&self.plan.publish, &self.publisher, state.has_news)
            && (is_last
                || publisher.has_capacity()
                    && scope.now_ms >= state.made_ms.saturating_add_unsigned(publish.interval_ms))
        {
            let sites: Vec<SiteSums> = state.sites.values().filter_map(|sums| self.decode(sums).ok()).collect();
            let rows = sites.iter().map(|site| site.rows).sum();
            let merged = (rows >= publish.min_rows)
                .then(|| merge(&self.plan.learner, &sites, &column_names(&self.plan), &state.parameters));
            let merged = merged.flatten();
            if merged.is_none() && is_last {
                tracing::warn!(
                    "no version of model `{}` is published: the sites have too few rows, or one class",
                    self.plan.model.name
                );
            }
            if let Some(merged) = merged.filter(|merged| !is_same(&merged.parameters, &state.parameters)) {
                self.publish(slot, merged, (sites.len(), rows), scope.now_ms)?;
            }
            self.state.change(slot, |state| state.has_news = false);
        }
        self.state.settle();
        Ok(())
    }

    fn publish(
        &mut self,
        slot: u32,
        MergedModel { file, parameters }: MergedModel,
        (sites, rows): (usize, u64),
        now_ms: i64,
    ) -> Result<()> {
        let mut statistics = VersionStatistics { rows, sites: Some(sites), ..VersionStatistics::default() };
        if matches!(self.plan.learner.algorithm, LearningAlgorithm::Linear | LearningAlgorithm::Logistic) {
            statistics.parameters.clone_from(&parameters);
        }
        self.state.change(slot, |state| (state.parameters, state.made_ms) = (parameters, now_ms));
        let why = format!("the sums of {sites} {}", if sites == 1 { "site" } else { "sites" });
        self.publisher.as_mut().map_or(Ok(()), |publisher| publisher.add(&self.plan, file, statistics, &why, now_ms))
    }
}

fn is_same(new: &[f64], old: &[f64]) -> bool {
    let is_close = |(new, old): (&f64, &f64)| (new - old).abs() <= TOLERANCE * old.abs().max(1e-3);
    !new.is_empty() && new.len() == old.len() && new.iter().zip(old).all(is_close)
}

impl StreamOperator for SiteMergeOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.state.tick(scope.now_ms);
        let slot = self.state.find(&[], RowSelection::All(1), scope.store)?[0];
        for (site, bytes) in batch.column(0).as_string::<i32>().iter().zip(batch.column(3).as_binary::<i32>()) {
            let (site, bytes, state) = (site.unwrap_or_default(), bytes.unwrap_or_default(), self.state.entry(slot));
            let checked =
                match state.heap_bytes() + bytes.len() - state.sites.get(site).map_or(0, Vec::len) > SUMS_BYTES_MAX {
                    true => Err("the sums of all sites would take more than 64 MiB"),
                    false => self.decode(bytes).and_then(|sums| sums.check(&self.plan.learner, self.plan.columns())),
                };
            match checked {
                Ok(()) => self.state.change(slot, |state| {
                    state.has_news |= state.sites.insert(site.into(), bytes.into()).is_none_or(|old| old != bytes);
                }),
                Err(why) => {
                    self.refused += 1;
                    tracing::warn!(
                        "model `{}` does not use the new sums of site '{site}': {why}",
                        self.plan.model.name
                    );
                }
            }
        }
        self.state.settle();
        Ok(())
    }

    fn on_watermark(&mut self, watermark: i64, scope: &mut OperatorContext<'_>) -> Result<()> {
        if watermark == END_OF_TIME { self.make_version(true, scope) } else { Ok(()) }
    }

    fn before_barrier(&mut self, scope: &mut OperatorContext<'_>) -> Result<()> {
        self.make_version(false, scope)
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.state.write(store)?;
        Ok(ModelVersionPublisher::NOTHING.to_vec())
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        self.publisher.as_mut().map_or(Ok(()), |publisher| publisher.restore(blobs))?;
        self.state.restore(store, blobs.is_empty())
    }

    fn keyed(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.state)
    }

    fn keyed_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.state)
    }

    fn publisher(&mut self) -> Option<&mut dyn CheckpointPublisher> {
        self.publisher.as_mut().map(|publisher| publisher as _)
    }

    fn count(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::UnlearnedRows, self.refused);
    }
}
