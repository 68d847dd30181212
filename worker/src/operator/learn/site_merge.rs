//! The central half of a federated `ML_LEARN`. It keeps the newest sums of each site, and publishes their
//! merged model. So there are no rounds: an offline site counts with what it sent last, until it is deleted. The
//! [`SiteGate`] decides which sites are merged, and which versions are promoted.
//!
//! In federated learning, rows stay at their sites. Sums are the statistics of its rows that a site sends instead. A
//! site is outlying, and left out, if its values are far from those of most sites. A new version may be pending until
//! the sites have validated it; their verdict decides whether it goes into production.
//!
//! State: one `KeyedEntryState` entry, a protobuf-encoded `MergeState`, and the blob of the [`ModelVersionPublisher`].

use super::publisher::ModelVersionPublisher;
use super::rows::column_names;
use super::site_sums::hash_model_definition;
use super::warnings::OutlyingSites;
use crate::connector::BridgeRegistry;
use crate::error::{ErrorContext, Result};
use crate::frame::END_OF_TIME;
use crate::learn::federated::{MergedModel, SiteSums, merge_site_sums};
use crate::learn::publish_trigger::VersionStatistics;
use crate::learn::site_gate::SiteGate;
use crate::learn::validation::LabelTotals;
use crate::metrics::OperatorMetrics;
use crate::operator::keyed::{KeyedEntryState, KeyedStateEntry};
use crate::operator::state::AnyKeyedState;
use crate::operator::{CheckpointPublisher, OperatorContext, StreamOperator};
use crate::state::KeyedStateStore;
use arrow_array::RecordBatch;
use arrow_array::cast::AsArray;
use ef_proto::counters::Counter;
use ef_proto::plan::{self, LearningAlgorithm};
use ef_registry::changes::GateVerdict;
use prost::Message;
use std::collections::BTreeMap;

/// Positions in the rows that sites send; see [`plan::Federation::summary`].
const SITE_COLUMN: usize = 0;
const PAYLOAD_COLUMN: usize = 3;

/// The most bytes of the sums of all sites.
const SUMS_BYTES_MAX: usize = 64 << 20;

/// Parameters that differ by a smaller fraction make no new version. A logistic regression takes one Newton step with
/// each version, so this stops it once it has converged.
const TOLERANCE: f64 = 1e-9;

/// After the first site has validated a version, the others have one publish interval and this much longer.
const VALIDATION_GRACE_MS: u64 = 5_000;

#[derive(Clone, PartialEq, Message)]
struct MergeState {
    /// The encoded `SiteSums` of each site.
    #[prost(btree_map = "string, bytes", tag = "1")]
    sites: BTreeMap<String, Vec<u8>>,
    /// Whether the sums have changed since the last merge.
    #[prost(bool, tag = "2")]
    has_unmerged_changes: bool,
    /// The parameters and the time of the last version.
    #[prost(double, repeated, tag = "3")]
    parameters: Vec<f64>,
    #[prost(int64, tag = "4")]
    last_version_ms: i64,
    #[prost(message, required, tag = "5")]
    gate: SiteGate,
    /// Whether the last version was left to the sites to validate.
    #[prost(bool, tag = "6")]
    is_last_version_pending: bool,
}

impl KeyedStateEntry for MergeState {
    const OWNER: &'static str = "an ML_LEARN";

    fn encode_entry(&self, out: &mut Vec<u8>) {
        self.encode(out).expect("a vector grows");
    }

    fn decode_entry(bytes: &mut &[u8]) -> Result<MergeState> {
        MergeState::decode(bytes).corrupt(|| "cannot decode the sums of a federated model".into())
    }

    fn is_empty(&self) -> bool {
        self.sites.is_empty()
    }

    fn heap_bytes(&self) -> usize {
        self.sites.iter().map(|(site, sums)| site.len() + sums.len()).sum::<usize>()
            + 8 * self.parameters.len()
            + self.gate.heap_bytes()
    }

    fn next_timer_ms(&self) -> Option<i64> {
        None
    }
}

/// The operator that merges the sums of all sites into the versions of a federated model.
pub struct SiteMergeOperator {
    plan: plan::Learn,
    state: KeyedEntryState<MergeState>,
    /// This and `bridges` are None in a query preview, which publishes nothing.
    publisher: Option<ModelVersionPublisher>,
    /// The connections to the sites, which know whether a site has been deleted.
    bridges: Option<BridgeRegistry>,
    /// The number of sums that were refused.
    rejected_reports: u64,
    outlying_sites: OutlyingSites,
}

impl SiteMergeOperator {
    pub fn new(
        plan: &plan::Learn,
        publishing: Option<(ModelVersionPublisher, BridgeRegistry)>,
        max_parallelism: u16,
    ) -> Result<Self> {
        let state = KeyedEntryState::new(Vec::new(), max_parallelism, None)?;
        let (publisher, bridges) = publishing.unzip();
        Ok(SiteMergeOperator {
            plan: plan.clone(),
            state,
            publisher,
            bridges,
            rejected_reports: 0,
            outlying_sites: OutlyingSites::default(),
        })
    }

    fn decode_sums(&self, bytes: &[u8]) -> std::result::Result<SiteSums, &'static str> {
        let sums = SiteSums::decode(bytes).map_err(|_| "they are damaged")?;
        if sums.model != hash_model_definition(&self.plan) {
            return Err("they are for other inputs or classes");
        }
        Ok(sums)
    }

    fn decode_and_check_sums(
        &self,
        state: &MergeState,
        site: &str,
        bytes: &[u8],
    ) -> std::result::Result<SiteSums, &'static str> {
        let replaced_bytes = state.sites.get(site).map_or(0, Vec::len);
        if state.heap_bytes() + bytes.len() - replaced_bytes > SUMS_BYTES_MAX {
            return Err("the sums of all sites would take more than 64 MiB");
        }

        let sums = self.decode_sums(bytes)?;
        sums.check(&self.plan.learner, self.plan.columns())?;
        Ok(sums)
    }

    /// Publishes the sites' verdict on an earlier version, and a new version, each if it is due.
    fn create_version_if_due(&mut self, has_input_ended: bool, context: &mut OperatorContext<'_>) -> Result<()> {
        self.state.advance_ttl_clock(context.now_ms);
        let slot = self.state.find_or_load_unkeyed_slot(context.store)?;
        self.remove_deleted_sites(slot);
        self.refresh_outlying_sites(slot);

        if let Some(publish) = &self.plan.publish
            && let Some(publisher) = &mut self.publisher
            && (has_input_ended || publisher.has_capacity())
        {
            let wait_ms = publish.interval_ms.saturating_add(VALIDATION_GRACE_MS);
            if let Some(number) = self.state.entry(slot).gate.find_due_version(wait_ms, context.now_ms) {
                let verdict = self.state.update_entry(slot, |state| state.gate.decide_version(number));
                publisher.add_verdict(&self.plan, number, verdict);
            }

            let due_ms = self.state.entry(slot).last_version_ms.saturating_add_unsigned(publish.interval_ms);
            if has_input_ended || context.now_ms >= due_ms {
                self.publish_merged_model(slot, publish.min_rows, has_input_ended, context.now_ms)?;
            }
        }

        self.state.remove_empty_keys();
        Ok(())
    }

    fn remove_deleted_sites(&mut self, slot: u32) {
        let Some(bridges) = &self.bridges else { return };

        if self.state.entry(slot).sites.keys().any(|site| bridges.is_deleted(site)) {
            self.state.update_entry(slot, |state| {
                state.sites.retain(|site, _| !bridges.is_deleted(site));
                state.gate.remove_sites(|site| bridges.is_deleted(site));
                state.has_unmerged_changes = true;
            });
        }
    }

    /// Updates the warning about outlying sites. A learner that learns outliers has none.
    fn refresh_outlying_sites(&mut self, slot: u32) {
        if self.plan.learner.learns_outliers && !self.state.entry(slot).gate.outlying.is_empty() {
            self.state.update_entry(slot, |state| {
                state.gate.outlying.clear();
                state.has_unmerged_changes = true;
            });
        }
        self.outlying_sites.update_warning(&self.plan, &self.state.entry(slot).gate.outlying);
    }

    /// Publishes the model of the sums if it has changed, or if it still needs a verdict that no site will give.
    fn publish_merged_model(&mut self, slot: u32, rows_min: u64, has_input_ended: bool, now_ms: i64) -> Result<()> {
        let learner = &self.plan.learner;
        let state = self.state.entry(slot);
        let verdict =
            if learner.has_gate() { state.gate.decide_new_version(has_input_ended) } else { GateVerdict::Passed };
        let sites_will_validate = verdict == GateVerdict::Pending;

        // The last version waits for the sites, but the gate now decides without them. So the model is published again
        // with that verdict, even if it is unchanged.
        let needs_verdict = state.is_last_version_pending && !sites_will_validate;
        if !state.has_unmerged_changes && !needs_verdict {
            return Ok(());
        }

        let sites = self.decode_sums_of_usual_sites(state);
        let rows = sites.iter().map(|site| site.rows).sum();
        let merged = if rows >= rows_min {
            merge_site_sums(learner, &sites, &column_names(&self.plan), &state.parameters)
        } else {
            None
        };
        if merged.is_none() && has_input_ended {
            tracing::warn!(
                "no version of model `{}` is published: the sites have too few rows, or one class",
                self.plan.model.name
            );
        }

        let merged =
            merged.filter(|merged| needs_verdict || !are_parameters_close(&merged.parameters, &state.parameters));
        self.state.update_entry(slot, |state| {
            state.has_unmerged_changes = false;
            if !sites_will_validate {
                state.is_last_version_pending = false;
            } else if merged.is_some() {
                state.is_last_version_pending = true;
            }
        });
        let Some(MergedModel { file, parameters }) = merged else { return Ok(()) };

        let statistics = self.build_version_statistics(&sites, rows, &parameters, verdict);
        self.state.update_entry(slot, |state| {
            state.parameters = parameters;
            state.last_version_ms = now_ms;
        });

        let Some(publisher) = &mut self.publisher else { return Ok(()) };
        let reason = format!("the sums of {} {}", sites.len(), if sites.len() == 1 { "site" } else { "sites" });
        publisher.add_version(&self.plan, file, statistics, &reason, now_ms)
    }

    fn decode_sums_of_usual_sites(&self, state: &MergeState) -> Vec<SiteSums> {
        let usual_sites = state.sites.iter().filter(|(site, _)| !state.gate.outlying.contains_key(*site));
        usual_sites.filter_map(|(_, sums)| self.decode_sums(sums).ok()).collect()
    }

    fn build_version_statistics(
        &self,
        sites: &[SiteSums],
        rows: u64,
        parameters: &[f64],
        verdict: GateVerdict,
    ) -> VersionStatistics {
        let learner = &self.plan.learner;
        let is_pending = verdict == GateVerdict::Pending;
        let mut statistics = VersionStatistics {
            rows,
            sites: Some(sites.len()),
            verdict: Some(verdict),
            ..VersionStatistics::default()
        };
        if matches!(learner.algorithm, LearningAlgorithm::Linear | LearningAlgorithm::Logistic) {
            statistics.parameters = parameters.to_vec();
        }
        if is_pending {
            // The sites validate the version against a constant prediction, computed from the labels of all sites.
            let mut labels = LabelTotals::default();
            for site in sites {
                labels.merge(&site.labels);
            }
            statistics.constant = labels.compute_constant(learner);
        }
        statistics
    }
}

fn are_parameters_close(new: &[f64], old: &[f64]) -> bool {
    !new.is_empty()
        && new.len() == old.len()
        && new.iter().zip(old).all(|(new, old)| (new - old).abs() <= TOLERANCE * old.abs().max(1e-3))
}

impl StreamOperator for SiteMergeOperator {
    fn on_batch(&mut self, _input: usize, batch: RecordBatch, context: &mut OperatorContext<'_>) -> Result<()> {
        self.state.advance_ttl_clock(context.now_ms);
        let slot = self.state.find_or_load_unkeyed_slot(context.store)?;

        let sites = batch.column(SITE_COLUMN).as_string::<i32>();
        let encoded_sums = batch.column(PAYLOAD_COLUMN).as_binary::<i32>();
        for (site, bytes) in sites.iter().zip(encoded_sums) {
            let site = site.unwrap_or_default();
            match self.decode_and_check_sums(self.state.entry(slot), site, bytes.unwrap_or_default()) {
                Ok(mut sums) => self.state.update_entry(slot, |state| {
                    record_site_sums(state, site, &mut sums, context.now_ms);
                }),
                Err(reason) => {
                    self.rejected_reports += 1;
                    tracing::warn!(
                        "model `{}` does not use the new sums of site '{site}': {reason}",
                        self.plan.model.name
                    );
                }
            }
        }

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
        if let Some(publisher) = &mut self.publisher {
            publisher.restore(blobs)?;
        }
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
        self.publisher.as_mut().map(|publisher| publisher as _)
    }

    fn report_metrics(&self, metrics: &OperatorMetrics) {
        metrics.set(Counter::UnlearnedRows, self.rejected_reports);

        let held_version = self.publisher.as_ref().and_then(ModelVersionPublisher::describe_held_version);
        metrics.set_warnings(held_version.into_iter().chain(self.outlying_sites.warning.clone()).collect());
    }
}

fn record_site_sums(state: &mut MergeState, site: &str, sums: &mut SiteSums, now_ms: i64) {
    let outlying_before = state.gate.outlying.clone();
    state.gate.record_report(site, sums, now_ms);

    let bytes = sums.encode_to_vec();

    // The sums of an outlying site are not merged, so changing them makes no version due.
    let has_changed = state.sites.get(site) != Some(&bytes) && !outlying_before.contains_key(site);
    state.has_unmerged_changes |= has_changed || state.gate.outlying != outlying_before;
    state.sites.insert(site.into(), bytes);
}
