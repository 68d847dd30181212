//! Merges what all sites have learned for a patch memory, whose images must stay at the sites. It keeps the newest
//! vectors of each site, and publishes a memory that is chosen from all of them. An offline site counts with what it
//! sent last, until it is deleted.
//!
//! A patch memory is a model that finds defects in images. It is a set of feature vectors of image patches without
//! defects, which a pretrained network, the backbone, has computed.
//!
//! State: one `KeyedEntryState` entry, a protobuf-encoded `PatchMergeState`, and the blob of the
//! [`ModelVersionPublisher`].

use super::{SiteVectors, load_backbone};
use crate::connector::BridgeRegistry;
use crate::error::{Error, ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::learn::publish_trigger::VersionStatistics;
use crate::metrics::OperatorMetrics;
use crate::model::PatchBackbone;
use crate::operator::keyed::{KeyedEntryState, KeyedStateEntry};
use crate::operator::learn::publisher::ModelVersionPublisher;
use crate::operator::state::AnyKeyedState;
use crate::operator::{CheckpointPublisher, OperatorContext, StreamOperator};
use crate::state::KeyedStateStore;
use arrow_array::RecordBatch;
use arrow_array::cast::AsArray;
use ef_proto::counters::Counter;
use ef_proto::plan;
use ef_vision::PatchSample;
use prost::Message;
use std::collections::BTreeMap;

/// Positions in the rows that sites send; see [`plan::Federation::summary`].
const SITE_COLUMN: usize = 0;
const PAYLOAD_COLUMN: usize = 3;

/// A time since which the publish interval has certainly passed.
const LONG_AGO_MS: i64 = 0;

#[derive(Clone, PartialEq, Message)]
struct PatchMergeState {
    #[prost(btree_map = "string, message", tag = "1")]
    sites: BTreeMap<String, SiteVectors>,
    /// Whether the vectors have changed since the last version.
    #[prost(bool, tag = "2")]
    has_unmerged_changes: bool,
    /// The time of the last version.
    #[prost(int64, tag = "3")]
    last_version_ms: i64,
}

impl KeyedStateEntry for PatchMergeState {
    const OWNER: &'static str = "an ML_LEARN";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        self.encode(out).expect("a vector grows");
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<PatchMergeState> {
        PatchMergeState::decode(bytes).corrupt(|| "cannot decode the sites' vectors of a patch memory".into())
    }

    fn is_empty(&self) -> bool {
        self.sites.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        self.sites.iter().map(|(site, vectors)| site.len() + 4 * vectors.values.len()).sum()
    }

    fn next_timer_ms(&self) -> Option<i64> {
        None
    }
}

/// The operator that merges the vectors of all sites into the versions of a patch memory.
pub struct PatchMergeOperator {
    plan: plan::Learn,
    backbone: PatchBackbone,
    state: KeyedEntryState<PatchMergeState>,
    publisher: ModelVersionPublisher,
    /// The connections to the sites, which know whether a site has been deleted.
    bridges: BridgeRegistry,
    rejected_reports: u64,
}

impl PatchMergeOperator {
    pub fn new(
        plan: &plan::Learn,
        publisher: ModelVersionPublisher,
        bridges: BridgeRegistry,
        max_parallelism: u16,
    ) -> Result<Self> {
        let backbone = load_backbone(plan)?;
        let state = KeyedEntryState::new(Vec::new(), max_parallelism, None)?;
        Ok(PatchMergeOperator { plan: plan.clone(), backbone, state, publisher, bridges, rejected_reports: 0 })
    }

    fn decode_vectors(&self, bytes: &[u8]) -> Option<SiteVectors> {
        let vectors = SiteVectors::decode(bytes).ok()?;
        let is_valid = vectors.backbone == self.plan.model.digest
            && !vectors.values.is_empty()
            && vectors.values.len().is_multiple_of(self.backbone.length)
            && vectors.values.iter().all(|value| value.is_finite());
        is_valid.then_some(vectors)
    }

    /// Creates a version if one is due.
    fn create_version_if_due(&mut self, has_input_ended: bool, context: &mut OperatorContext<'_>) -> Result<()> {
        self.state.advance_ttl_clock(context.now_ms);
        let slot = self.state.find_or_load_unkeyed_slot(context.store)?;
        self.remove_deleted_sites(slot);

        let state = self.state.entry(slot);
        let interval_ms = self.plan.publish.as_ref().map_or(0, |publish| publish.interval_ms);
        let is_due = self.publisher.has_capacity()
            && context.now_ms >= state.last_version_ms.saturating_add_unsigned(interval_ms);
        if state.has_unmerged_changes && (is_due || has_input_ended) {
            self.publish_merged_memory(slot, context.now_ms)?;
        }
        self.state.remove_empty_keys();
        Ok(())
    }

    fn remove_deleted_sites(&mut self, slot: u32) {
        if self.state.entry(slot).sites.keys().any(|site| self.bridges.is_deleted(site)) {
            self.state.update_entry(slot, |state| {
                state.sites.retain(|site, _| !self.bridges.is_deleted(site));
                state.has_unmerged_changes = !state.sites.is_empty();
            });
        }
    }

    fn publish_merged_memory(&mut self, slot: u32, now_ms: i64) -> Result<()> {
        let state = self.state.entry(slot);
        let values = state.sites.values().flat_map(|site| site.values.iter().copied()).collect();
        let memory = choose_vectors(values, self.backbone.length, self.backbone.settings.memory_vectors);
        let file = self.backbone.build_version_file(&memory).map_err(Error::invalid)?;

        let sites = state.sites.len();
        let rows = state.sites.values().map(|site| site.images).fold(0, u64::saturating_add);
        let statistics = VersionStatistics { rows, sites: Some(sites), ..VersionStatistics::default() };
        let reason = format!("the vectors of {sites} {}", if sites == 1 { "site" } else { "sites" });
        self.publisher.add_version(&self.plan, file, statistics, &reason, now_ms)?;

        self.state.update_entry(slot, |state| {
            state.has_unmerged_changes = false;
            state.last_version_ms = now_ms;
        });
        Ok(())
    }
}

fn choose_vectors(values: Vec<f32>, vector_length: usize, count: usize) -> Vec<f32> {
    PatchSample { values, seen: 0 }.memory(vector_length, count)
}

impl StreamOperator for PatchMergeOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        self.state.advance_ttl_clock(context.now_ms);
        let slot = self.state.find_or_load_unkeyed_slot(context.store)?;

        let sites = batch.column(SITE_COLUMN).as_string::<i32>();
        let encoded_vectors = batch.column(PAYLOAD_COLUMN).as_binary::<i32>();
        for (site, bytes) in sites.iter().zip(encoded_vectors) {
            let site = site.unwrap_or_default();
            let Some(vectors) = self.decode_vectors(bytes.unwrap_or_default()) else {
                self.rejected_reports += 1;
                let model = &self.plan.model.name;
                tracing::warn!(
                    "model `{model}` does not use the vectors of site '{site}': they do not fit its backbone"
                );
                continue;
            };

            self.state.update_entry(slot, |state| {
                // Until a version knows a new site, all of its parts may look defective. So that version is due at
                // once.
                let is_new_site = state.sites.insert(site.into(), vectors).is_none();
                if is_new_site {
                    state.last_version_ms = LONG_AGO_MS;
                }
                state.has_unmerged_changes = true;
            });
        }

        // The sites share `'sample.vectors'` equally.
        self.state.update_entry(slot, |state| {
            let share = self.backbone.settings.sample_vectors.div_ceil(state.sites.len().max(1));
            for site in state.sites.values_mut() {
                site.values = choose_vectors(std::mem::take(&mut site.values), self.backbone.length, share);
            }
        });
        self.state.remove_empty_keys();
        Ok(())
    }

    fn on_watermark(&mut self, watermark: i64, context: &mut OperatorContext<'_>) -> Result<()> {
        let has_input_ended = watermark == END_OF_TIME;
        if has_input_ended { self.create_version_if_due(has_input_ended, context) } else { Ok(()) }
    }

    fn before_barrier(&mut self, context: &mut OperatorContext<'_>) -> Result<()> {
        let has_input_ended = false;
        self.create_version_if_due(has_input_ended, context)
    }

    fn snapshot(&mut self, store: &mut dyn KeyedStateStore) -> Result<Vec<u8>> {
        self.state.write_to_store(store)?;
        // Unpublished versions enter the checkpoint through `checkpoint_publisher`.
        Ok(ModelVersionPublisher::EMPTY_STATE.to_vec())
    }

    fn restore(&mut self, store: &mut dyn KeyedStateStore, blobs: &[Vec<u8>]) -> Result<()> {
        self.publisher.restore(blobs)?;
        let is_fresh_start = blobs.is_empty();
        self.state.restore(store, is_fresh_start)
    }

    fn keyed_state(&self) -> Option<&dyn AnyKeyedState> {
        Some(&self.state)
    }

    fn keyed_state_mut(&mut self) -> Option<&mut dyn AnyKeyedState> {
        Some(&mut self.state)
    }

    fn checkpoint_publisher(&mut self) -> Option<&mut dyn CheckpointPublisher> {
        Some(&mut self.publisher)
    }

    fn report_metrics(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::UnlearnedRows, self.rejected_reports);
    }
}
